// Package webhook delivers the events of the stream LIFECYCLE over HTTP. Each event is POSTed to each configured URL as
// a signed CloudEvent, until it is accepted or abandoned.
//
//	LIFECYCLE ──consumer webhook_NAME────────┐
//	                                         ├─► POST ─► Decide ─► acknowledged
//	DELIVERIES ─consumer webhook_again_NAME──┘             ├─► retry after a delay
//	     ▲   resent dead letters                           └─► LetterDied ─► DELIVERIES
//	     └─────────────── an operator ◄── dead letters ◄─────────────────────────┘
//
// # What is sent
//
// A CloudEvent 1.0 in structured JSON (application/cloudevents+json); see [Event]. The headers follow version 1 of
// Standard Webhooks. webhook-id is the event's ID, the same in each attempt. webhook-timestamp is the Unix time of the attempt in
// seconds. webhook-signature has one entry for each secret: "v1," and the base64 of HMAC-SHA256 over
// "ID.TIMESTAMP.BODY".
//
// # Guarantees
//
//   - At least once: an event that is stored after the URL was first configured is delivered or becomes a dead letter.
//     If the process is killed between the POST and the acknowledgement, the POST is repeated with the same ID. Each
//     URL's position is a durable consumer, so it survives restarts, and notifiers with the same URLs share the work.
//   - In order: each URL has one event in flight, and the next waits until that is accepted or abandoned. Resent
//     dead letters are not ordered with the other events.
//   - An unresponsive URL delays neither other URLs nor any other work.
//   - An event that LIFECYCLE (64 MiB, oldest first) drops before delivery is lost. So is the position of a URL that no
//     notifier has used for 30 days.
//
// # When an attempt fails
//
// Any response but 2xx is a failure; see [Policy.Decide]. Delays double, have jitter, and respect Retry-After. An event
// is abandoned after 8 consecutive refusals (redirects, and 4xx other than 408, 425 and 429), or at once after a 410.
// Any other failure is retried for [Config.GiveUp]. An abandoned event becomes a dead letter, which an operator can
// list, resend or discard.
//
// # What is never done
//
//   - No redirect is followed and no proxy is used.
//   - No connection is made to an address that is not [Public], unless that is allowed. The check applies to the
//     resolved address at connect time, so DNS rebinding cannot bypass it.
//   - At most 64 KiB of a response are read, and only the status is stored.
//   - URLs are neither logged nor stored, because they may contain a secret. A URL is identified by a hash and its
//     host.
package webhook
