"""Runs lints and tests beside the compiler, within a time budget. docs/internals/testing.md has the design."""
