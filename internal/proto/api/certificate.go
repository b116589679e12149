package api

import "tidemark/events"

// Certificates asks each process for those that it shows. Nothing -> []Certificate
const Certificates = "tidemark.api.certificates"

// Certificate is what a listener shows its clients.
type Certificate struct {
	Node     string         `json:"node"`
	Listener string         `json:"listener"` // nats, nbd or http
	Expires  events.Instant `json:"expires"`
	// Reason says what is wrong with it; empty: nothing.
	Reason string `json:"reason,omitempty"`
	// Refused is set when clients refuse it for that.
	Refused bool `json:"refused,omitempty"`
}
