package api

import "tidemark/events"

// Requests that the notifier service serves.
const (
	WebhookList  = "tidemark.api.webhook.list"  // Nothing -> []Webhook
	WebhookDead  = "tidemark.api.webhook.dead"  // Nothing -> []DeadLetter
	WebhookRetry = "tidemark.api.webhook.retry" // Letters -> []DeadLetter, those sent again
	// WebhookDiscard is Letters -> []DeadLetter, those that are dropped.
	WebhookDiscard = "tidemark.api.webhook.discard"
)

// NotifierSubjects returns the subjects of all requests that the notifier service serves.
func NotifierSubjects() []string {
	return []string{WebhookList, WebhookDead, WebhookRetry, WebhookDiscard}
}

// Webhook is a URL to which the site delivers lifecycle events.
type Webhook struct {
	Webhook string `json:"webhook"` // a hash of the URL
	Host    string `json:"host"`
	// Configured is false for a former webhook that still has dead letters.
	Configured bool `json:"configured"`
	// Backlog counts the waiting events, including the one being delivered.
	Backlog uint64 `json:"backlog"`
	Dead    int    `json:"dead"` // letters
	// Failing is why the last attempt failed, or empty.
	Failing string `json:"failing,omitempty"`
}

// DeadLetter is an event that could not be delivered.
type DeadLetter struct {
	Webhook  string                `json:"webhook"`
	Host     string                `json:"host"`
	Sequence uint64                `json:"sequence"` // of the event in LIFECYCLE
	Turn     events.LifecycleNoted `json:"turn"`
	Tries    uint64                `json:"tries"`
	Error    string                `json:"error"`
	At       events.Instant        `json:"at"` // when it was given up
}

// Letters selects dead letters: all of a webhook, or one of them.
type Letters struct {
	Webhook  string `json:"webhook"`  // empty: all webhooks
	Sequence uint64 `json:"sequence"` // zero: all of the webhook
}
