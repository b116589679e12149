// Package monitor assesses the site periodically, as `status` does, and reports the result as metrics and as lifecycle
// events. It runs in every notifier.
//
//	policy, hosts, nodes ─► overview.Survey ─► tracker ─► tidemark_condition
//	                                            ▲   │
//	                                  LIFECYCLE ┘   └───► condition_began, condition_ended ─► LIFECYCLE ─► webhooks
//
// A problem is a condition with its subject. The metrics show a problem from the first assessment that finds it, and an
// alert rule decides how long it must last. They need no stream, so a node without a quorum still exports them.
//
// # Events
//
// A problem is open if LIFECYCLE shows that it began and not that it ended. An event is appended on condition that
// LIFECYCLE ends where this monitor has read it, so it is published once, also across restarts and by several monitors.
//
//   - A problem begins when every assessment has found it for Timeouts.Settle, or for a multiple of that if its alert
//     waits longer than a minute. A start, a move or a planned fail-over is over sooner.
//   - It ends when, for Timeouts.Settle, every assessment has covered it ([overview.Survey.Covers]) and none has found
//     it. An assessment that fails covers nothing, and is itself the condition monitoring_blind.
//   - Monitors may disagree, as when a peer is reachable from one node only. While the node that began a problem is
//     alive, the others wait much longer before they end it.
//
// # Limits
//
// Of each condition at most 100 subjects have a series, and 100 are open. tidemark_conditions counts all of them.
// LIFECYCLE drops its oldest events: a monitor that starts after a problem's beginning was dropped publishes it again.
package monitor
