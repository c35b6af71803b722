"""The parts of perf/features."""
