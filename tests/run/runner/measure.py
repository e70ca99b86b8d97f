"""Runs one test for nextest, and appends its exit status and times to the file CAIRN_MEASUREMENTS."""

import os
import sys
import time

PR_SET_CHILD_SUBREAPER = 36
# SIGPIPE and SIGXFSZ, which Python ignores. Importing `signal` would double the start-up time.
IGNORED_SIGNALS = (13, 25)


def main(command: list[str]) -> int:
    if "--list" in command:
        os.execv(command[0], command)
    binary = os.environ["NEXTEST_BINARY_ID"]
    if binary == "cairn::cluster":
        import ctypes

        # Daemons detach. Their CPU time counts only for the process that adopts them.
        ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    begun = time.monotonic()
    test = os.posix_spawn(command[0], command, os.environ, setsigdef=IGNORED_SIGNALS)
    ended = status = 0
    while ended != test:
        ended, status = os.wait()
    code = os.waitstatus_to_exitcode(status)
    times = os.times()
    cpu, clock = times.children_user + times.children_system, time.monotonic() - begun
    with open(os.environ["CAIRN_MEASUREMENTS"], "a") as file:
        file.write(f"{binary} {os.environ['NEXTEST_TEST_NAME']}\t{code}\t{cpu:.1f}\t{clock:.1f}\n")
    if code < 0:
        print(f"the test was killed by signal {-code}", file=sys.stderr)
        return 128 - code
    return code


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
