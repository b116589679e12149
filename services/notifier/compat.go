package notifier

import "tidemark/events"

// This file supports sites that still run a notifier of release 0.2.0 to 0.6.0.

// completeTraits returns a fact that records a running service instance again, with the traits (settings and abilities)
// that its latest heartbeat reports. It returns nil if the existing record, known, is complete. A notifier of an
// earlier release leaves the traits that it does not know out of that record, but status and policy depend on them.
func completeTraits(k Key, known Instance, latest lastHeartbeat) events.Fact {
	omitted := (known.FailureTimeout == 0 && latest.traits.FailureTimeout != 0) ||
		(!known.PairingKeys && latest.traits.PairingKeys) ||
		(!known.Drills && latest.traits.Drills) ||
		(!known.Ends && latest.traits.Ends) ||
		known.Level < latest.traits.Level
	if known.Incarnation == latest.incarnation && omitted {
		return &events.InstanceAdded{
			Node: k.Node, Service: k.Service, Incarnation: known.Incarnation, Traits: latest.traits, Lease: known.Lease, At: known.Since,
		}
	}
	return nil
}
