"""Runs lints and tests beside the compiler, within a time budget. docs/decisions/ci.md has the design."""
