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
	idleTime       = 90 * time.Second
	answerBytesMax = 64 << 10
	headerBytesMax = 64 << 10
)

// newClient returns a client that goes where the address check lets it, and nowhere else.
func newClient(allowPrivate bool, connectTimeout time.Duration) *http.Client {
	dialer := &net.Dialer{Timeout: connectTimeout}
	if !allowPrivate {
		dialer.Control = refusePrivate
	}
	return &http.Client{
		Transport: &http.Transport{
			Proxy:                  nil, // not the environment's either
			DialContext:            dialer.DialContext,
			TLSClientConfig:        &tls.Config{MinVersion: tls.VersionTLS12},
			TLSHandshakeTimeout:    connectTimeout,
			ForceAttemptHTTP2:      true,
			DisableCompression:     true,
			MaxIdleConnsPerHost:    2, // a note, and a letter that is sent again
			IdleConnTimeout:        idleTime,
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
	time     time.Duration // for one try
}

// post makes one try.
func (p *poster) post(ctx context.Context, id string, body []byte) Outcome {
	ctx, cancel := context.WithTimeout(ctx, p.time)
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
	answer, err := p.client.Do(r)
	if err != nil {
		return Outcome{Err: redact.Error(err)}
	}
	defer func() { _ = answer.Body.Close() }() // it was read as far as it is wanted
	// The status has decided. What is read lets the connection be used again.
	_, _ = io.CopyN(io.Discard, answer.Body, answerBytesMax)
	return Outcome{Status: answer.StatusCode, RetryAfter: retryAfter(answer.Header.Get("Retry-After"), now)}
}

// retryAfter reads the header of that name: seconds, or a date. What makes no sense, or
// lies in the past, is nothing.
func retryAfter(value string, now time.Time) time.Duration {
	if seconds, err := strconv.ParseUint(value, 10, 31); err == nil {
		return time.Duration(seconds) * time.Second
	}
	if at, err := http.ParseTime(value); err == nil {
		return max(at.Sub(now), 0)
	}
	return 0
}

// ContentType is a CloudEvent's in structured mode.
const ContentType = "application/cloudevents+json; charset=utf-8"

// Event is a CloudEvent 1.0 about a turn.
type Event struct {
	SpecVersion string `json:"specversion"` // "1.0"
	// ID is the note's stream and sequence, LIFECYCLE-123: unique at the site.
	ID string `json:"id"`
	// Source is /tidemark/sites/UUID.
	Source string `json:"source"`
	// Type is tidemark.directory.promoted and the like, or tidemark.instance.lost.
	Type string `json:"type"`
	// Subject is POOL/DIR, or NODE/SERVICE of an instance.
	Subject string `json:"subject"`
	Time    string `json:"time"` // RFC 3339
	// Site is the site's name: an extension attribute.
	Site            string                `json:"tidemarksite"`
	DataContentType string                `json:"datacontenttype"`
	Data            events.LifecycleNoted `json:"data"`
}

// EventID names the event of a note in LIFECYCLE. It has no full stop, so that what is
// signed can be read in one way only.
func EventID(sequence uint64) string { return fmt.Sprintf("%s-%d", events.StreamLifecycle, sequence) }

// Encode returns the body of the event of a note.
func Encode(uuid, site string, sequence uint64, turn events.LifecycleNoted) ([]byte, error) {
	e := Event{
		SpecVersion: "1.0", ID: EventID(sequence), Source: "/tidemark/sites/" + uuid, Site: site,
		Type: "tidemark.directory." + string(turn.What), Subject: turn.Pool + turn.Path,
		Time: turn.At.Time().Format(time.RFC3339Nano), DataContentType: "application/json", Data: turn,
	}
	if what, ok := strings.CutPrefix(string(turn.What), "instance_"); ok {
		e.Type, e.Subject = "tidemark.instance."+what, turn.Node+"/"+turn.With
	}
	body, err := json.Marshal(e)
	if err != nil {
		return nil, fmt.Errorf("encode %s: %w", e.ID, err)
	}
	return body, nil
}

// Headers of a delivery, after Standard Webhooks.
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
