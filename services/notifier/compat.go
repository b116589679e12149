package notifier

import "tidemark/events"

// This file supports sites that still run a notifier of release 0.2.0.

// addFailureTimeout returns the fact that completes an instance's record, or nil. Release 0.2.0 omits the failure
// timeout from the record, but status and policy depend on it.
func addFailureTimeout(k Key, known Instance, latest lastHeartbeat) events.Fact {
	if known.Incarnation == latest.incarnation && known.FailureTimeout == 0 && latest.traits.FailureTimeout != 0 {
		return &events.InstanceAdded{
			Node: k.Node, Service: k.Service, Incarnation: known.Incarnation, Traits: latest.traits, Lease: known.Lease, At: known.Since,
		}
	}
	return nil
}
