"""Writes objects, and remembers what the store must serve and what the disks must keep."""

import base64
import hashlib
import itertools
import time

from .hardware import LIFECYCLE_DAY_S
from .shard_counter import ShardCounter

SIZES = (300, 9_000, 270_000)  # stored in the catalog, in segments and, up to k = 2, in files
YEAR_S = 365 * 86_400
# Only a wrong clock can make the first rule due, and only the retention holds back the second.
RULES = {
    "/plain": f"<Expiration><Days>{YEAR_S // LIFECYCLE_DAY_S}</Days></Expiration>",
    "/locked": "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>",
}


class Ledger:
    def __init__(self, shop, rng):
        self.shop, self.rng, self.counter = shop, rng, ShardCounter()
        self._numbers = itertools.count()
        self.served = {}  # the allowed bodies by path, because a refused write may take effect; None is absent
        self.kept = {}  # acknowledged bodies by path, of any copy of the store, that no request tried to remove
        self.locked = {}  # the bodies of /locked/backup by version
        self._set_up("/plain")
        self._set_up("/locked", headers={"x-amz-bucket-object-lock-enabled": "true"})
        until = time.strftime("%FT%TZ", time.gmtime(shop.now() + YEAR_S))
        retention = {
            "x-amz-object-lock-mode": "COMPLIANCE",
            "x-amz-object-lock-retain-until-date": until,
        }
        for body in map(self._make_body, SIZES[:2]):
            response = self._set_up("/locked/backup", headers=retention, body=body)
            self.locked[response.headers["x-amz-version-id"]] = body
        for bucket, action in RULES.items():
            rule = f"<Rule><ID>r</ID><Filter/><Status>Enabled</Status>{action}</Rule>"
            body = f"<LifecycleConfiguration>{rule}</LifecycleConfiguration>".encode()
            self._set_up(bucket, [("lifecycle", "")], body=body)

    def _set_up(self, path, query=(), headers=(), body=b""):
        md5 = {"content-md5": base64.b64encode(hashlib.md5(body).digest()).decode()}
        response = self.shop.send("PUT", path, query, dict(headers) | md5, body)
        assert response.status == 200, response
        return response

    def _make_body(self, size):
        self.counter.watch(body := self.rng.randbytes(size))
        return body

    def _change(self, path, body):
        self.served[path] = self.served.get(path, {None}) | {body}
        self.kept.pop(path, None)
        response = self.shop.send("PUT" if body else "DELETE", path, body=body or b"")
        assert response.status in (0, 200, 204, 503, 507), response
        if response.status not in (200, 204):
            return False
        self.served[path] = {body}
        if body:
            self.kept[path] = body
        return True

    def write(self):
        """Adds an object of each size, and overwrites or deletes another. Returns False at the first refusal."""
        earlier = [path for path in self.kept if path in self.served]
        for size in SIZES:
            if not self._change(f"/plain/key{next(self._numbers)}", self._make_body(size)):
                return False
        body = self._make_body(SIZES[0]) if self.rng.random() < 0.5 else None
        return not earlier or self._change(self.rng.choice(earlier), body)

    def switch_to(self, served):
        """Expects another copy of the store from now on. Returns what was expected of the present one."""
        left, self.served = self.served, dict(served)
        for path in left.keys() & served.keys():
            if left[path] != served[path]:  # neither body is the newer one
                self.kept.pop(path, None)
        return left

    def find_wrong_read(self):
        """Describes the first object that does not read back, if any."""
        reads = [(path, (), allowed) for path, allowed in self.served.items()]
        reads += [("/locked/backup", [("versionId", v)], {body}) for v, body in self.locked.items()]
        for path, query, allowed in reads:
            response = self.shop.send("GET", path, query)
            if {200: response.body, 404: None}.get(response.status, b"") not in allowed:
                return f"GET {path} {query} returned {response.status} {response.body[:200]}"
        return ""

    def list_destroyed(self, disks):
        complete = self.counter.find_complete(disks)
        return [name for name, body in (self.kept | self.locked).items() if body not in complete]
