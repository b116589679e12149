package notifier

import "tidemark/events"

// This file supports sites that still run a notifier of release 0.2.0 to 0.4.0.

// completeTraits returns the fact that completes an instance's record, or nil. An earlier release omits the traits that
// it does not know from the record, but status and policy depend on them.
func completeTraits(k Key, known Instance, latest lastHeartbeat) events.Fact {
	omitted := (known.FailureTimeout == 0 && latest.traits.FailureTimeout != 0) ||
		(!known.PairingKeys && latest.traits.PairingKeys) ||
		(!known.Drills && latest.traits.Drills) ||
		(!known.Ends && latest.traits.Ends)
	if known.Incarnation == latest.incarnation && omitted {
		return &events.InstanceAdded{
			Node: k.Node, Service: k.Service, Incarnation: known.Incarnation, Traits: latest.traits, Lease: known.Lease, At: known.Since,
		}
	}
	return nil
}
