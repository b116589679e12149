package api

import "tidemark/events"

// Certificates asks each process for the certificates that it presents. Nothing -> []Certificate
const Certificates = "tidemark.api.certificates"

// Certificate is the TLS certificate of a listener.
type Certificate struct {
	Node     string         `json:"node"`
	Listener string         `json:"listener"` // nats, nbd or http
	Expires  events.Instant `json:"expires"`
	// Reason is what is wrong with the certificate, or empty.
	Reason string `json:"reason,omitempty"`
	// Refused is set if clients reject the certificate for that reason.
	Refused bool `json:"refused,omitempty"`
}
