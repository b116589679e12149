// Package harness runs Tidemark as its users do: real processes, killed and stopped for real, and real clients on their
// sockets. It has what the tests of several subjects in e2e share. Its paths are relative to a subject's folder.
//
// Processes and sites:
//
//	main            builds the program under test
//	process         one child process: start, ready line, kill, stop, pause, reap
//	attributes      what makes a child end with the test
//	site            a site of one node, its command line and its exports
//	services        a site whose services run as separate processes
//	inside          a site in the test's own process, whose power can be cut
//	cluster         a site of three nodes, and which of them owns an image
//	deploy          a site as deploy/ installs it, with a NATS server of its own
//	deploycluster   three hosts of that kind
//	mirror          two sites that are peers, and their `mirror status`
//	fleet           several sites, with a link of its own between any two
//	access          certificates, keys and invitations
//	backup          repositories, backups and retained points
//	salvage         the export of a data folder that no site serves
//	released        the releases, built from the repository's history
//	stores          what the releases stored, unpacked and served
//
// Clients:
//
//	gateway         a gateway to one or several sites, and a supervisor that holds its socket
//	remote          a gateway with one guest, whose link to its site can be cut
//	device          a host's block devices and their mounts
//	guest           a virtual machine that writes to a gateway's disks
//	tool            programs that are not ours: qemu-img, nbdcopy, fio
//	page            a shell that runs the blocks of a page of the manual, and compares their output
//	guide           the hosts on which such a shell follows the guides for hypervisors
//	content         single writes and reads
//	load            writers over several NBD connections, and the verification of the images
//	exact           writes that begin and end inside blocks, one request at a time
//	operations      random operations on a directory, and a model of their results
//
// Faults:
//
//	proxy           a link between sites that can be cut, stalled and slowed down
//	network         a link between network namespaces, packet by packet
//	machines        nodes with a network, a disk and a clock each, which fail
//	partition       a cluster and the hosts of its clients, between which links are cut
//	disk            what a power cut leaves of a NATS store
//	folder          older, empty and damaged data folders
//	rot             the blocks and checksums in a copy's files
//	shortage        full disks, and limits on files and connections
//
// Checks:
//
//	poll            waits with a deadline
//	status          what needs attention at a site, and the commands that it advises
//	acknowledged    the writes that a test's sites have acknowledged, which no advice may lose
//	catalogue       all that a directory holds
//	past            a directory's jobs, their events and its layer files
//	history         what several clients did, for the check of linearizability
//	streams         a site's JetStream streams
//	numbers         measurements
//
// Nothing sleeps: every wait is for an observable condition, with a deadline. The processes run with the race detector
// when the tests do. A data race, a panic, or a transition that the program itself calls impossible, in the log of any
// process, fails the test that started it.
package harness
