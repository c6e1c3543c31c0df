"""For the tests of applications: `quorate.sim_test`, its clients, and workloads of a few lines."""
