package gateway

import (
	"errors"
	"io/fs"
	"maps"
	"path/filepath"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/clientproto"
)

// collector reads the client's state at each scrape, so that requests do not pay for metrics.
type collector struct {
	client                                       *Client
	siteState, timeout, losses, refused          *prometheus.Desc
	waiting, wait, outage, undelivered, sessions *prometheus.Desc
}

// Collector returns the metrics of a gateway. It needs [Config.Gateway].
func (c *Client) Collector() prometheus.Collector {
	desc := func(name, help string, labels ...string) *prometheus.Desc {
		return prometheus.NewDesc(name, help, labels, nil)
	}
	perDirectory := func(name, help string) *prometheus.Desc { return desc(name, help, "pool", "directory") }
	return &collector{
		client: c,
		siteState: desc("tidemark_gateway_site_state",
			"1 for the state of the connection to a site, 0 for the other states.", "url", "state"),
		timeout: desc("tidemark_gateway_patience_seconds", "How long a request may wait for an owner before it fails."),
		losses:  desc("tidemark_gateway_losses", "Images that return errors, because writes that were answered are lost."),
		refused: desc("tidemark_gateway_refused_logs",
			"Front logs that cannot be delivered, and stay in the folder refused until an operator deletes them."),
		waiting:     perDirectory("tidemark_gateway_waiting_requests", "Requests that have no answer yet."),
		wait:        perDirectory("tidemark_gateway_wait_seconds", "How long the oldest request without an answer has waited."),
		outage:      perDirectory("tidemark_gateway_outage_seconds", "How long no owner has served the directory; 0 while one does."),
		undelivered: perDirectory("tidemark_gateway_undelivered_bytes", "Bytes of answered writes that the owner has not confirmed."),
		sessions:    perDirectory("tidemark_gateway_sessions", "NBD sessions that have an image of the directory open."),
	}
}

// Describe implements [prometheus.Collector].
func (m *collector) Describe(out chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{m.siteState, m.timeout, m.losses, m.refused, m.waiting, m.wait, m.outage, m.undelivered, m.sessions} {
		out <- d
	}
}

// Collect implements [prometheus.Collector].
func (m *collector) Collect(out chan<- prometheus.Metric) {
	c := m.client
	gauge := func(d *prometheus.Desc, value float64, labels ...string) {
		// A label that is not valid UTF-8, as a site's URL can be, causes an error. That metric is then left out.
		if metric, err := prometheus.NewConstMetric(d, prometheus.GaugeValue, value, labels...); err == nil {
			out <- metric
		}
	}
	gauge(m.timeout, c.timeout.Seconds())
	gauge(m.losses, float64(c.losses.Count()))
	if logs, err := c.fs.ReadDir(filepath.Join(c.data, refusedFolder)); err == nil || errors.Is(err, fs.ErrNotExist) {
		gauge(m.refused, float64(len(logs)))
	}

	states := map[string]SiteState{}
	for _, s := range c.Sites() {
		// The same URL may be listed twice. A refusal then wins over the other entry's state.
		if !states[s.URL].Refused() {
			states[s.URL] = s.State
		}
	}
	for url, current := range states {
		for _, state := range []SiteState{Connected, Unreachable, KeyRefused, CertificateRefused, OtherSite} {
			value := 0.0
			if state == current {
				value = 1
			}
			gauge(m.siteState, value, url, string(state))
		}
	}

	c.mu.Lock()
	links := maps.Clone(c.links)
	c.mu.Unlock()
	for name, l := range links {
		if wait.Fired(l.ended) {
			continue
		}
		b := l.backlog(time.Now())
		gauge(m.waiting, float64(b.waiting), name.Pool, name.String())
		gauge(m.wait, b.wait.Seconds(), name.Pool, name.String())
		gauge(m.outage, b.outage.Seconds(), name.Pool, name.String())
		gauge(m.undelivered, float64(b.undelivered), name.Pool, name.String())
		gauge(m.sessions, float64(b.sessions), name.Pool, name.String())
	}
}

// backlog is what a link has yet to do.
type backlog struct {
	waiting, sessions int
	undelivered       int // bytes
	wait, outage      time.Duration
}

// backlog measures the link's outstanding work for the metrics: how many requests wait and for how long, how many
// acknowledged bytes the owner has not confirmed, and how long the current outage has lasted.
func (l *link) backlog(now time.Time) backlog {
	l.mu.Lock()
	defer l.unlock()
	b := backlog{sessions: l.sessions, undelivered: l.undelivered().bytes}
	count := func(w *waiter) {
		if w.done != nil && !w.since.IsZero() {
			b.waiting++
			b.wait = max(b.wait, now.Sub(w.since))
		}
	}
	for _, r := range l.requests {
		count(&r.waiter)
	}
	for _, c := range l.calls.all {
		// An AwaitRight call waits on behalf of the requests that are parked until the right to write arrives. The next
		// loop counts those.
		if c.Verb != clientproto.AwaitRight {
			count(&c.waiter)
		}
	}
	for _, h := range l.holds {
		for _, r := range h.parked {
			count(&r.waiter)
		}
	}
	if !l.outage.since.IsZero() {
		b.outage = now.Sub(l.outage.since)
	}
	return b
}

// dataBytes returns the length of a write's data, or zero for another request.
func dataBytes(e events.Entry) int {
	w, _ := e.Event.(events.Written)
	return len(w.Data)
}
