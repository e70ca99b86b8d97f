"""Starts real commands as jobs."""

import os
import sys
import tempfile
import unittest
from pathlib import Path

from .processes import Processes
from .schedule import Cost, Job, Lane


class Sessions(unittest.TestCase):
    def test_each_job_leads_a_group_and_only_a_cluster_test_leads_a_session(self):
        command = [sys.executable, "-c", "import os; print(os.getpid(), os.getpgid(0), os.getsid(0))"]
        for lane in Lane:
            with self.subTest(lane), tempfile.TemporaryDirectory() as logs:
                processes = Processes(Path(logs))
                processes.start(Job("job", lane, Cost(0, 0), True), command, {})
                pid, group, session = map(int, processes.wait(300).output.split())
                self.assertEqual((group, session), (pid, pid if lane is Lane.CLUSTER else os.getsid(0)))
