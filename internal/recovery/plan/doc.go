// Package plan reads recovery plans, checks them, and carries them out. It prints nothing.
//
// A survey (survey.go) looks at the guests' directories (site.go) and at the hypervisors (hosts.go, libvirt.go). From that
// alone, assess.go places the guests and says what would fail. A [Move] (move.go) puts this around package failover:
//
//	assess ─> sync definitions ─> catch up ─> assess again ─> stop, last group first ─> switch ─> start in order
//
// A live move (live.go) replaces the last three steps: each guest in turn migrates, and its directory is switched.
//
// Drills share the first step, and the last, the [Starter].
//
// The assessment uses the definition that a start would use, with all that the hypervisor has kept from an earlier run.
// libvirt validates it as for `virsh domxml-to-native`, and defines nothing.
//
// # Failures
//
// A move stores nothing. Each step is skipped or harmless if it has been taken, so a second move continues a killed one.
// A guest that does not stop keeps its directory. One that has stopped, and whose directory does not move, is started
// again where it ran. Only package guest decides whether a start is safe, and no move overrules it.
package plan
