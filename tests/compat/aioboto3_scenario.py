"""Common operations with aioboto3. Run by its own environment's Python: URL ACCESS_KEY SECRET_KEY."""

from __future__ import annotations

import asyncio
import io
import sys

import aioboto3

BUCKET = "aio-bucket"


async def main(url: str, access_key: str, secret_key: str) -> None:
    session = aioboto3.Session(access_key, secret_key, region_name="us-east-1")
    data = bytes(range(256)) * 50_000
    async with session.client("s3", endpoint_url=url) as client:
        await client.create_bucket(Bucket=BUCKET)
        await client.upload_fileobj(io.BytesIO(data), BUCKET, "large")
        back = io.BytesIO()
        await client.download_fileobj(BUCKET, "large", back)
        assert back.getvalue() == data
        await asyncio.gather(
            *(client.put_object(Bucket=BUCKET, Key=f"many/{n}", Body=b"x" * n) for n in range(50))
        )
        got = await client.get_object(Bucket=BUCKET, Key="many/7")
        assert await got["Body"].read() == b"x" * 7
        sizes = []
        pages = client.get_paginator("list_objects_v2")
        async for page in pages.paginate(
            Bucket=BUCKET, Prefix="many/", PaginationConfig={"PageSize": 7}
        ):
            sizes += [found["Size"] for found in page["Contents"]]
        assert sorted(sizes) == list(range(50))
    async with session.resource("s3", endpoint_url=url) as resource:
        bucket = await resource.Bucket(BUCKET)
        await bucket.objects.all().delete()
        await bucket.delete()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
