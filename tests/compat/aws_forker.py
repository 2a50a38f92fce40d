"""Runs each `aws` command in a fork of one process, because loading the AWS CLI takes longer than most commands.

Run by its own environment's Python. Each input line describes a command, and each output line has its result.
"""

import gc
import json
import os
import signal
import sys
import tempfile

from awscli.clidriver import create_clidriver


def run(driver, arguments, environ, directory, timeout_s):
    with tempfile.TemporaryFile("w+") as out, tempfile.TemporaryFile("w+") as err:
        if (pid := os.fork()) == 0:
            code = 255
            try:
                signal.alarm(timeout_s)
                for number, source in enumerate((open(os.devnull), out, err)):  # noqa: SIM115
                    os.dup2(source.fileno(), number)
                os.chdir(directory)
                os.environ.update(environ)
                code = driver.main(arguments) or 0
                sys.stdout.flush()
            finally:
                os._exit(code)
        code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        for file in (out, err):
            file.seek(0)
        return code, out.read(), err.read()


if __name__ == "__main__":
    driver = create_clidriver()
    driver.session.get_service_data("s3")  # the session caches what it has loaded
    for name in ("cli", "endpoints", "partitions"):
        driver.session.get_data(name)
    driver.session.get_available_services()
    gc.freeze()
    for line in sys.stdin:
        print(json.dumps(run(driver, *json.loads(line))), flush=True)
