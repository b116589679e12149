// Package notifier has three jobs: it decides which instances are alive, delivers policy's requests to them and records
// their replies, and publishes lifecycle events. An instance is one service of one node, an incarnation is one run of
// an instance, and "the log" is the site's control streams.
//
//	in   tidemark.heartbeat.NODE.SERVICE   Heartbeat (not stored)
//	     tidemark.notify.NODE              AcquireRequested, ReleaseRequested
//	     tidemark.ack.NODE                 the acknowledgements, read back after a restart
//	out  tidemark.instance.NODE.SERVICE    InstanceAdded, InstanceRemoved
//	     tidemark.control.NODE.SERVICE     the requests, as NATS requests
//	     tidemark.ack.NODE                 AcquireAcknowledged, ReleaseAcknowledged
//	     tidemark.position.lease.NODE.SERVICE  LeaseEnded
//	     tidemark.rollcall                 requests heartbeats, once at startup
//	     tidemark.lifecycle.DIRECTORY.WHAT LifecycleNoted, derived from the streams
//
// # Liveness
//
//	            heartbeat: InstanceAdded
//	unknown ────────────────────────────► alive ◄──┐ new incarnation:
//	                                      │  │     │ InstanceAdded
//	                                      │  └─────┘
//	   a new incarnation:                 ▼
//	   InstanceAdded  ◄──────────────── gone   last heartbeat: InstanceRemoved (left)
//	                                           silence:        InstanceRemoved (silent)
//
// An incarnation that is gone or has been replaced never returns, because its seats may have been reassigned. Its
// heartbeats are ignored. Its agent (package agent) reads INSTANCES, releases everything, and starts a new incarnation.
//
// If the log is not replicated, silence alone decides. The possible errors are handled as follows:
//
//   - This notifier starts, was paused or lost its connection: it restarts the grace period of every instance, because
//     it may have missed heartbeats. So if the whole site was paused, no instance is presumed dead.
//   - Only one of two notifiers receives an instance's heartbeats: the other removes it, and both follow the log. The
//     instance starts a new incarnation, and no seat has two hosts. While the fault lasts, this repeats once in each
//     silence period, and shows in both logs.
//   - Each instance is evaluated by its own heartbeats alone, at least 10 times within the allowed silence. An instance
//     that hangs or leaves requests unanswered does not delay the detection of others.
//
// # Leases
//
// An incarnation with a lease (package lease) is removed or replaced only after that lease has ended: the incarnation
// ended it, a later one took it, or it was revoked. A term is the time for which one renewal is valid, and the long
// silence is Timeouts.Silence. [Leases] revokes a lease whose term has expired:
//
//	the lease's holder         the log                                      revoked
//	silent for a term          is storing the renewals of others            at once
//	otherwise not renewing     stored only others' renewals for a term      at once
//	silent, like all others    replies                                      after the long silence
//	renews                     -                                            never
//
// Nothing is revoked for a term after this notifier started, was paused or lost its connection, after the log had no
// quorum, or after a holder reported that it extends its lease without the log because no other server runs. An
// instance from which no heartbeat has arrived yet gets the long silence. A longer [events.FailureTimeout] lengthens
// all these waits.
//
// # Lifecycle events
//
// The event publisher derives events from the facts of DIRECTORIES, INSTANCES and NOTIFICATIONS ([EventDeriver]), and
// appends them to LIFECYCLE. So the service that causes a fact need not also publish its event, and no event is lost
// while no notifier runs. Each event names its cause, the fact that it is derived from. The published causes are folded
// from LIFECYCLE. Because that stream drops its oldest events, the last cause of each source stream is also saved in
// DELIVERIES. An event is appended on condition that LIFECYCLE ends where the publisher read it, so two notifiers
// publish it once. Hosts themselves publish the events that cannot be derived, such as an alarm, a close or a fence
// (package eventlog). Package monitor publishes the beginning and the end of each thing that needs attention,
// package webhook delivers events over HTTP, and package notify sends messages for people.
//
// # Delivery
//
//	 request in the log
//	        │
//	        ▼          no valid reply: after 250 ms, doubling to 5 s (a replicated log: 500 ms)
//	    waiting ──► sent ───────────────────────────────┐
//	        ▲        │  │                               │
//	        └────────│──│───────────────────────────────┘
//	reply of the node│  │its incarnation is gone
//	                 ▼  ▼
//	          acknowledgement in the log (fenced if gone)
//
// Invariants:
//
//   - The requests of one seat ([events.SeatID]) are delivered one at a time, in log order. Different seats are served
//     concurrently, so a host that hangs delays no other.
//   - Each request gets exactly one acknowledgement, which is published on condition that the log still lacks it. It
//     repeats the request's assignment exactly.
//   - A request that the log shows as acknowledged is never sent again.
//   - A request is abandoned only when the log shows its incarnation as gone, never because of a timeout.
//
// # When a step fails
//
//   - The node does not reply: the same operation is sent again, and the node's agent runs it only once.
//   - The notifier dies after the node replied and before the acknowledgement is stored: the next notifier sends the
//     operation again, and gets the same reply.
//   - The notifier dies at any other point: the next one folds the streams and continues.
//   - The log rejects an append (full, unreachable): it is retried with the same delays. Policy waits, and nothing is
//     lost.
//   - Two notifiers run: both may deliver, but only one acknowledgement is stored. Acknowledgements are stored in
//     batches, and with a replicated log first by the notifier at the replying node.
//   - A message of a stream is unreadable: it is skipped, counted and logged as an error. No foreign message stops the
//     service.
package notifier
