// Package e2e holds the tests that run Tidemark as its users do: real processes, killed
// and stopped for real, and real clients on their sockets.
//
// This folder has only tests, and sim has the simulator. The files whose names begin with harness_ are the tools:
//
//	harness_process  one child process: start, ready line, kill, stop, pause, reap
//	harness_attributes   what makes a child end with the test
//	harness_site     a site of one or several processes, its command line, its exports
//	harness_deploy   the same as deploy/ installs it, with a NATS server of its own
//	harness_mirror   two sites that are peers, and their `mirror status`
//	harness_fleet    several sites, with a link of its own between any two
//	harness_cluster  a site of three nodes, and which of them owns an image
//	harness_device   a host's block devices and their mounts, with folders of its own
//	harness_gateway  a gateway to one or several sites, and a supervisor that holds its socket
//	harness_guest    a virtual machine that writes to a gateway's disks, and the recipes of docs/reference/hypervisors.md
//	harness_libvirt  a hypervisor with a real libvirtd, which can be killed, and guests that number their writes (Linux, root)
//	harness_libvirtpair  two of them that are sites too, set up as the manual says, and an observer of their guests
//	harness_page     a shell that runs the blocks of a page of the manual, and compares their output
//	harness_machines its nodes with a network, a disk and a clock each, which fail (Linux, root)
//	harness_load     writers over several NBD connections, and the verification of the images
//	harness_exact    the same on no block's boundary, one request at a time
//	harness_rot      damage to the files of a copy, and clients that check every byte that they read
//	harness_damage   the kinds of files in a node's folder, and the ways to damage one
//	harness_history  what several clients did, for the check of linearizability
//	harness_catalogue, harness_operations   all that a directory holds, and what operations make of it
//	harness_past     a directory's jobs, their events and its layer files; two copies compared
//	harness_jobs     a directory made for each kind of job, and what the job makes of it
//	harness_qmp      a qemu-storage-daemon with a chain of files, and the events of its jobs
//	harness_inside   a site in the test's own process, whose power can be cut
//	harness_disk     what a power cut leaves of a NATS store
//	harness_proxy    a faultlink between sites, which can be cut, stalled and slowed down
//	harness_network  a link between network namespaces, packet by packet (Linux, root)
//	harness_badday   two sites on such a link, with an administrator and guests that number their writes
//	harness_partition    a cluster and hosts of its clients, between which links are cut (Linux, root)
//	harness_browser  a headless Chromium with one page
//	harness_conditions   an observer that finds a condition in status, the dashboard, the metrics, an alert and LIFECYCLE
//	harness_advice   follows a condition's first advice, and demands that the condition ends
//	harness_acknowledged the writes that a test's sites have acknowledged, which no advice may lose
//	harness_stores   what earlier versions stored, unpacked and served
//	harness_released the releases, built from the repository's history
//	harness_tool     programs that are not ours: qemu-img, nbdcopy, fio
//	harness_poll     waits with a deadline
//	harness_main     builds the program under test, and sets how many tests run at a time
//
// The tests in conditions*_test.go raise each condition of package condition by a real cause.
// TestEveryConditionIsRaised fails if one has no such test.
//
// Nothing sleeps: every wait is for an observable condition, with a deadline. The
// processes run with the race detector when the tests do; a data race, a panic or a
// transition that the program itself calls impossible, in the log of any process, fails
// the test that started it.
//
// See README.md for how to run them.
package e2e
