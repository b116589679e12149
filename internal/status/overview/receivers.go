package overview

import (
	"slices"

	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

// ReceiverWarnings reports each receiver of notifications or heartbeats whose last delivery has failed, and each file
// of receivers that a node cannot use. A receiver that fails at several nodes is reported once.
func ReceiverWarnings(nodes ...api.NodeReceivers) (found []Warning) {
	do := hints.Do("repair it, the network to it, or its URL; then try it", hints.Here("notify", "test"))
	for _, n := range nodes {
		for _, r := range n.Receivers {
			switch {
			case r.Error == "" || slices.ContainsFunc(found, func(w Warning) bool { return w.What == r.Name }):
			case r.Unusable:
				found = append(found, unusableWarning(n.Node, r))
			case r.Heartbeat:
				found = append(found, Warn(condition.HeartbeatFailing, Named(r.Name), "the last call from node "+n.Node+" failed: "+r.Error, do))
			default:
				found = append(found, Warn(condition.NotifyFailing, Named(r.Name), "messages cannot be delivered: "+r.Error, do))
			}
		}
	}
	return found
}

func unusableWarning(node string, r api.Receiver) Warning {
	name := condition.NotifyFailing
	if r.Heartbeat {
		name = condition.HeartbeatFailing
	}
	do := hints.Do("correct the file at node "+node+", which needs no restart; then try it", hints.Here("notify", "test"))
	return Warn(name, Named(r.Name), "node "+node+" cannot use it: "+r.Error, do)
}

// LacksReceivers reports whether a site has peers, and is known to have no receiver, heartbeat or webhook.
func (s Survey) LacksReceivers() bool {
	nodes := s.Details.Receivers
	allAnswered := len(nodes) > 0 && s.Map.Webhooks != nil
	hasReceiver := slices.ContainsFunc(nodes, func(n api.NodeReceivers) bool { return len(n.Receivers) > 0 })
	hasWebhook := slices.ContainsFunc(s.Map.Webhooks, func(h api.Webhook) bool { return h.Configured })
	return len(s.Map.Peers) > 0 && allAnswered && !hasReceiver && !hasWebhook
}
