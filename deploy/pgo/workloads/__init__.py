"""The training's workloads. They import `harness` and the benchmarks' helpers from bench/."""
