package webhook

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/redact"
)

const (
	idleTimeout      = 90 * time.Second
	responseBytesMax = 64 << 10
	headerBytesMax   = 64 << 10
)

// newClient returns the HTTP client for deliveries to webhooks. It uses no proxy and follows no redirect. Unless
// allowPrivate is set, it connects only to public addresses.
func newClient(allowPrivate bool, connectTimeout time.Duration) *http.Client {
	dialer := &net.Dialer{Timeout: connectTimeout}
	if !allowPrivate {
		dialer.Control = refusePrivate
	}
	return &http.Client{
		Transport: &http.Transport{
			Proxy:                  nil, // ignore the environment's proxy too
			DialContext:            dialer.DialContext,
			TLSClientConfig:        &tls.Config{MinVersion: tls.VersionTLS12},
			TLSHandshakeTimeout:    connectTimeout,
			ForceAttemptHTTP2:      true,
			DisableCompression:     true,
			MaxIdleConnsPerHost:    2, // for one new event, and one abandoned event that an operator has resent
			IdleConnTimeout:        idleTimeout,
			MaxResponseHeaderBytes: headerBytesMax,
		},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}

// poster sends events to one endpoint.
type poster struct {
	client   *http.Client
	endpoint Endpoint
	secrets  []Secret
	agent    string
	timeout  time.Duration // of one attempt
}

// post makes one delivery attempt.
func (p *poster) post(ctx context.Context, id string, body []byte) Outcome {
	ctx, cancel := context.WithTimeout(ctx, p.timeout)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, p.endpoint.url, bytes.NewReader(body))
	if err != nil {
		return Outcome{Err: redact.Error(err)}
	}
	now := time.Now()
	r.Header.Set("Content-Type", ContentType)
	r.Header.Set("User-Agent", p.agent)
	r.Header.Set(HeaderID, id)
	r.Header.Set(HeaderTimestamp, strconv.FormatInt(now.Unix(), 10))
	r.Header.Set(HeaderSignature, Signature(p.secrets, id, now, body))
	response, err := p.client.Do(r)
	if err != nil {
		return Outcome{Err: redact.Error(err)}
	}
	defer func() { _ = response.Body.Close() }() // the rest of the body is not needed
	// Only the status matters. Draining the body lets the connection be reused.
	_, _ = io.CopyN(io.Discard, response.Body, responseBytesMax)
	return Outcome{Status: response.StatusCode, RetryAfter: retryAfter(response.Header.Get("Retry-After"), now)}
}

// retryAfter parses a Retry-After header, in seconds or as a date. It returns zero for an invalid value or a past date.
func retryAfter(value string, now time.Time) time.Duration {
	if seconds, err := strconv.ParseUint(value, 10, 31); err == nil {
		return time.Duration(seconds) * time.Second
	}
	if at, err := http.ParseTime(value); err == nil {
		return max(at.Sub(now), 0)
	}
	return 0
}

// ContentType is the content type of a CloudEvent in structured mode.
const ContentType = "application/cloudevents+json; charset=utf-8"

// Event is a lifecycle event as a CloudEvent 1.0.
type Event struct {
	SpecVersion string `json:"specversion"` // "1.0"
	// ID is the event's stream and sequence, such as LIFECYCLE-123. It is unique within the site.
	ID string `json:"id"`
	// Source is /tidemark/sites/UUID.
	Source string `json:"source"`
	// Type is tidemark.directory.promoted and the like, tidemark.instance.lost, or tidemark.condition.began.
	Type string `json:"type"`
	// Subject is POOL/DIR, NODE/SERVICE of an instance, or the subject of a condition.
	Subject string `json:"subject"`
	Time    string `json:"time"` // RFC 3339
	// Site is the site's name: an extension attribute.
	Site            string                `json:"tidemarksite"`
	DataContentType string                `json:"datacontenttype"`
	Data            events.LifecycleNoted `json:"data"`
}

// EventID returns the ID for a sequence in LIFECYCLE. It contains no full stop, so that the signed text is unambiguous.
func EventID(sequence uint64) string { return fmt.Sprintf("%s-%d", events.StreamLifecycle, sequence) }

// Encode returns the request body for a lifecycle event.
func Encode(uuid, site string, sequence uint64, event events.LifecycleNoted) ([]byte, error) {
	e := Event{
		SpecVersion: "1.0", ID: EventID(sequence), Source: "/tidemark/sites/" + uuid, Site: site,
		Type: "tidemark.directory." + string(event.What), Subject: event.Pool + event.Path,
		Time: event.At.Time().Format(time.RFC3339Nano), DataContentType: "application/json", Data: event,
	}
	if what, ok := strings.CutPrefix(string(event.What), "instance_"); ok {
		e.Type = "tidemark.instance." + what
		e.Subject = event.Node + "/" + event.With
	}
	if what, ok := strings.CutPrefix(string(event.What), "condition_"); ok && event.Condition != nil {
		e.Type = "tidemark.condition." + what
		e.Subject = event.Condition.Subject
	}
	body, err := json.Marshal(e)
	if err != nil {
		return nil, fmt.Errorf("encode %s: %w", e.ID, err)
	}
	return body, nil
}

// Headers of a delivery, as in Standard Webhooks.
const (
	HeaderID        = "webhook-id"
	HeaderTimestamp = "webhook-timestamp"
	HeaderSignature = "webhook-signature"
)

// Signature returns the signature header of a delivery: one signature for each secret.
func Signature(secrets []Secret, id string, at time.Time, body []byte) string {
	all := make([]string, 0, len(secrets))
	for _, s := range secrets {
		mac := hmac.New(sha256.New, s.key)
		mac.Write([]byte(id + "." + strconv.FormatInt(at.Unix(), 10) + "."))
		mac.Write(body)
		all = append(all, "v1,"+base64.StdEncoding.EncodeToString(mac.Sum(nil)))
	}
	return strings.Join(all, " ")
}
