"""The `mc` commands that tests/interop/test_mc_commands.py runs against MinIO and Holdfast, and their differences.

The commands run in order and build on each other. `s` is root's alias, and `app` and `key` are those of a user and of
an additional key of root. URL, ROOT and PASSWORD stand for the server's values.
"""

from __future__ import annotations

# What the set-up container of a compose file runs. It runs again whenever the application is started.
SETUP = """
alias set s URL ROOT PASSWORD
ready s
ping s --count 1
mb --ignore-existing s/data
mb --ignore-existing --with-lock s/locked
mb --ignore-existing --region eu-west-1 s/europe
mb -p s/site s/inbox s/open s/history
anonymous set download s/site
anonymous set upload s/inbox
anonymous set public s/open
anonymous set download s/data/public
version enable s/history
quota set s/data --size 1GiB
tag set s/data team=web&stage=test
retention set --default governance 1d s/locked
encrypt set sse-s3 s/europe
ilm rule add --expire-days 30 --prefix tmp/ s/data
admin user add s app app-secret-key
admin policy create s app-policy policy.json
admin policy attach s app-policy --user app
admin policy attach s readwrite --user app
admin group add s team app
admin policy attach s readonly --group team
admin user svcacct add s app --access-key app-key --secret-key app-key-secret
admin user svcacct add s ROOT --access-key root-key --secret-key root-key-secret
admin accesskey create s/ --access-key second-root-key --secret-key root-key-secret
admin accesskey create s/ app --access-key second-app-key --secret-key app-key-secret --name ci
cp seed/a.txt s/data/
mirror --overwrite seed s/site
"""

COMMANDS = """
alias set app URL app app-secret-key
alias set key URL root-key root-key-secret
alias set wrong URL ROOT not-the-password
mb s/data
mb s/Not_A_Bucket
ls s
ls --recursive s/site
ls s/missing
ls app/data
ls key
mb key/by-key
rb key/by-key
stat s/data/a.txt
stat s/data/missing
cat app/data/a.txt
head -n 1 s/data/a.txt
du s/site
tree s/site
diff seed s/site
cp --attr colour=red --tags kind=note seed/a.txt s/data/tagged.txt
cp --recursive seed/ s/data/copy/
cp s/data/a.txt s/open/a.txt
cp --storage-class REDUCED_REDUNDANCY seed/a.txt s/open/reduced.txt
mv s/open/a.txt s/open/moved.txt
get s/data/a.txt fetched.txt
find s/data --name *.txt
find s/data --tags kind=note
find s/data --metadata X-Amz-Meta-Colour=red
mirror --remove --overwrite seed/docs s/site
rm s/open/moved.txt
rm --recursive --force s/data/copy
share download --expire 1h s/data/a.txt
share upload --expire 1h s/data/new.txt
anonymous get s/site
anonymous get s/inbox
anonymous get s/open
anonymous get s/data/public
anonymous list s/data
anonymous get-json s/site
anonymous links --recursive s/site
anonymous set-json bucket-policy.json s/europe
cp seed/a.txt s/inbox/denied.txt
anonymous set-json bucket-denial.json s/inbox
cat app/inbox/denied.txt
anonymous set none s/open
anonymous set private s/history
anonymous get s/open
version info s/history
cp seed/a.txt s/history/file
cp seed/docs/b.txt s/history/file
rm s/history/file
ls --versions s/history
undo s/history/file
rm --versions --force s/history/file
version suspend s/history
version enable --excluded-prefixes tmp/ s/history
tag list s/data
tag set s/data/a.txt a=b
tag list s/data/a.txt
tag remove s/data/a.txt
retention info --default s/locked
cp seed/a.txt s/locked/a.txt
retention set governance 2d s/locked/a.txt
retention info s/locked/a.txt
legalhold set s/locked/a.txt
legalhold info s/locked/a.txt
legalhold clear s/locked/a.txt
retention clear s/locked/a.txt
retention clear --default s/locked
encrypt info s/europe
encrypt clear s/europe
quota info s/data
quota clear s/data
ilm rule ls s/data
ilm rule rm --all --force s/data
ilm rule add --noncurrent-expire-days 7 --expire-delete-marker s/history
ilm rule add --noncurrent-expire-newer 3 s/locked
ilm rule add --expire-days 7 --expire-all-object-versions s/open
ilm rule import s/inbox < lifecycle.json
ilm rule export s/inbox
ilm tier ls s
cors set s/site cors.xml
event add s/inbox arn:minio:sqs::hook:webhook
event add --ignore-existing s/inbox arn:minio:sqs::hook:webhook
event add --event put --suffix .jpg s/site arn:minio:sqs::hook:webhook
event ls s/inbox
event rm --force s/inbox
replicate ls s/history
replicate status s/history
sql --csv-input fh=NONE --query "select * from S3Object" s/data/a.txt
admin user list s
admin user info s app
admin user info s nobody
admin user list app
admin user disable s app
ls app/data
admin user enable s app
admin user svcacct list s app
admin user svcacct info s app-key
admin user svcacct disable s app-key
admin user svcacct rm s app-key
admin user svcacct add app app --access-key own-key --secret-key own-key-secret
admin user svcacct list s ROOT
admin accesskey list s app
admin accesskey info s second-app-key
admin accesskey edit s second-app-key --description nightly
admin accesskey rm s second-root-key
admin group list s
admin group info s team
admin group disable s team
admin group enable s team
admin policy list s
admin policy info s app-policy
admin policy info s readonly
admin policy info s writeonly
admin policy info s diagnostics
admin policy info s consoleAdmin
admin user add s reader reader-secret-key
admin policy attach s readonly --user reader
alias set reader URL reader reader-secret-key
cat reader/data/a.txt
ls reader/data
tag list reader/data
admin policy attach s admin --user reader
admin policy attach s diagnostics consoleAdmin --user reader
admin group list reader
admin policy detach s consoleAdmin --user reader
admin group list reader
admin policy create s admin policy.json
admin policy create s readwrite policy.json
admin policy attach s admin readwrite --user reader
mb reader/by-reader
admin user info s reader
admin policy entities s --policy readonly
admin policy entities s --user app
admin policy detach s app-policy --user app
admin policy rm s app-policy
admin group rm s team app
admin group rm s team
admin user rm s app
admin info s
admin prometheus generate s
admin prometheus generate s bucket
admin prometheus metrics s
admin cluster iam export s
admin cluster bucket export s
admin cluster bucket import s s-bucket-metadata.zip
admin config get s region
admin config set s api requests_max=1000
admin kms key status s
admin replicate info s
idp openid list s
idp ldap list s
batch list s
rb s/site
rb --force s/site
"""

# By command: its name in docs/minio/client.md, and its exit status with MinIO and with Holdfast.
KNOWN_DIFFERENCES: dict[str, tuple[str, int, int]] = {
    "stat s/data/a.txt": ("stat", 0, 0),
    "ls --versions s/history": ("ls --versions", 0, 0),
    "version enable --excluded-prefixes tmp/ s/history": ("version enable --excluded-prefixes", 0, 1),
    "ilm rule ls s/data": ("ilm rule ls", 0, 0),
    "ilm rule export s/inbox": ("ilm rule export", 0, 0),
    "ilm rule add --expire-days 7 --expire-all-object-versions s/open": (
        "ilm rule add --expire-all-object-versions", 0, 1,
    ),
    "ilm tier ls s": ("ilm tier", 0, 1),
    "cors set s/site cors.xml": ("cors set", 1, 0),
    'sql --csv-input fh=NONE --query "select * from S3Object" s/data/a.txt': ("sql", 0, 0),
    "admin user list s": ("admin user list", 0, 0),
    "cat app/inbox/denied.txt": ("anonymous set-json", 0, 1),
    "admin user svcacct add app app --access-key own-key --secret-key own-key-secret": ("admin user svcacct add", 0, 1),
    "admin accesskey list s app": ("admin accesskey list", 0, 0),
    "admin accesskey info s second-app-key": ("admin accesskey info", 1, 0),
    "admin group disable s team": ("admin group disable", 0, 1),
    "admin policy list s": ("admin policy list", 0, 0),
    "admin info s": ("admin info", 0, 0),
    "admin prometheus metrics s": ("admin prometheus metrics", 0, 0),
    "admin cluster bucket import s s-bucket-metadata.zip": ("admin cluster bucket import", 0, 1),
    "admin config get s region": ("admin config", 0, 1),
    "admin config set s api requests_max=1000": ("admin config", 0, 1),
    "admin kms key status s": ("admin kms", 0, 1),
    "replicate status s/history": ("replicate status", 1, 1),
    "admin replicate info s": ("admin replicate", 0, 1),
    "idp openid list s": ("idp openid", 0, 1),
    "idp ldap list s": ("idp ldap", 0, 1),
    "batch list s": ("batch", 0, 1),
}  # fmt: skip
