package webhook

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/site"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/bus"
)

// Deps are the dependencies of the service.
type Deps struct {
	Bus      *bus.Bus
	Site     site.Site
	Log      *slog.Logger
	Metrics  prometheus.Registerer // may be nil
	Config   Config
	Timeouts Timeouts
}

// backlogInterval is how often the backlog is measured.
const backlogInterval = 5 * time.Second

// Service delivers events to all endpoints, and manages the site's dead letters.
type Service struct {
	bus      *bus.Bus
	site     site.Site
	log      *slog.Logger
	metrics  *metrics
	policy   Policy
	timeouts Timeouts
	letters  *letters
	workers  []*worker
	began    time.Time
}

// New returns a service that does nothing before Run.
func New(d Deps) *Service {
	d.Timeouts = cmp.Or(d.Timeouts, DefaultTimeouts())
	s := &Service{
		bus: d.Bus, site: d.Site, log: d.Log, metrics: newMetrics(d.Metrics), timeouts: d.Timeouts,
		policy: DefaultPolicy(d.Config.GiveUp), letters: newLetters(), began: time.Now(),
	}
	client := newClient(d.Config.AllowPrivate, d.Timeouts.Connect)
	for _, e := range d.Config.Endpoints {
		s.addEndpoint(e, client, d.Config.Secrets)
	}
	return s
}

// addEndpoint creates the two workers of a webhook. One delivers new lifecycle events. The other delivers the dead
// letters, events whose delivery was given up, that an operator has asked to send again.
func (s *Service) addEndpoint(e Endpoint, client *http.Client, secrets []Secret) {
	p := &poster{client: client, endpoint: e, secrets: secrets, agent: "tidemark", timeout: s.timeouts.Attempt}
	consumer := func(name, filter string) bus.DurableConfig {
		return bus.DurableConfig{Name: name + e.Name, Filter: filter, Wait: s.timeouts.Redelivery, Idle: consumerRetention}
	}
	s.workers = append(s.workers,
		&worker{
			Service: s, endpoint: e, poster: p, stream: events.StreamLifecycle,
			consumer: consumer("webhook_", "tidemark.lifecycle.>"),
		},
		&worker{
			Service: s, endpoint: e, poster: p, stream: events.StreamDeliveries,
			consumer: consumer("webhook_again_", events.LettersSubject(e.Name)),
		})
}

// Run delivers, and answers requests, until ctx ends.
func (s *Service) Run(ctx context.Context) error {
	stop, err := rpc.Serve(ctx, s.bus.Conn(), s.log,
		api.WebhookList.Handle(s.list), api.WebhookDead.Handle(s.listDead), api.WebhookRetry.Handle(s.retry),
		api.WebhookDiscard.Handle(s.discard))
	if err != nil {
		return fmt.Errorf("webhooks: answer requests: %w", err)
	}
	defer stop()
	var all sync.WaitGroup
	defer all.Wait()
	all.Go(func() { s.letters.follow(ctx, s.bus, s.log, s.metrics) })
	all.Go(func() { s.measureBacklog(ctx) })
	for _, w := range s.workers {
		all.Go(func() { w.run(ctx) })
	}
	<-ctx.Done()
	return nil
}

// measureBacklog updates the backlog metric until ctx ends.
func (s *Service) measureBacklog(ctx context.Context) {
	if len(s.workers) == 0 {
		return
	}
	tick := time.NewTicker(backlogInterval)
	defer tick.Stop()
	for {
		for _, h := range s.webhooks(ctx) {
			s.metrics.backlog.WithLabelValues(h.Webhook, h.Host).Set(float64(h.Backlog))
			s.metrics.deliveries.WithLabelValues(h.Webhook, h.Host) // creates both counters at 0
			s.metrics.failures.WithLabelValues(h.Webhook, h.Host)
		}
		if !wait.Receive(ctx, tick.C) {
			return
		}
	}
}

// webhooks describes the webhooks that are configured here.
func (s *Service) webhooks(ctx context.Context) []api.Webhook {
	var all []api.Webhook
	at := map[string]int{} // the index in all of each webhook, which has two workers
	for _, w := range s.workers {
		i, known := at[w.endpoint.Name]
		if !known {
			i = len(all)
			at[w.endpoint.Name] = i
			all = append(all, api.Webhook{Webhook: w.endpoint.Name, Host: w.endpoint.Host, Configured: true})
		}
		w.mu.Lock()
		reader, failing := w.reader, w.failing
		w.mu.Unlock()
		if failing != "" {
			all[i].Failing = failing
		}
		if reader == nil {
			continue
		}
		backlog, err := reader.Pending(ctx)
		if err != nil {
			s.log.Debug("backlog of a webhook not known", "webhook", w.endpoint, "error", err)
		}
		all[i].Backlog += backlog
	}
	return all
}

// Timeouts are the time limits of deliveries. Only tests use values other than [DefaultTimeouts].
type Timeouts struct {
	// Attempt bounds one attempt, from the resolution of the name to the end of the response.
	Attempt time.Duration
	// Connect bounds the connection, and again the TLS handshake.
	Connect time.Duration
	// Redelivery is how long an event stays assigned to a notifier that has died.
	Redelivery time.Duration `expires:"normally"`
}

// DefaultTimeouts returns the production timeouts.
func DefaultTimeouts() Timeouts {
	return Timeouts{Attempt: 15 * time.Second, Connect: 10 * time.Second, Redelivery: 5 * time.Second}
}

type metrics struct {
	deliveries *prometheus.CounterVec
	failures   *prometheus.CounterVec
	backlog    *prometheus.GaugeVec
	dead       prometheus.Gauge
}

// newMetrics registers the service's metrics; r may be nil.
func newMetrics(r prometheus.Registerer) *metrics {
	of := []string{"webhook", "host"}
	m := &metrics{
		deliveries: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "tidemark_webhook_deliveries_total", Help: "Events that a webhook accepted.",
		}, of),
		failures: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "tidemark_webhook_failures_total", Help: "Attempts that a webhook did not accept.",
		}, of),
		backlog: prometheus.NewGaugeVec(prometheus.GaugeOpts{
			Name: "tidemark_webhook_backlog", Help: "Events that wait for a webhook, including the one in flight.",
		}, of),
		dead: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "tidemark_webhook_dead_letters", Help: "Events of the site that could not be delivered and were not sent again.",
		}),
	}
	if r != nil {
		r.MustRegister(m.deliveries, m.failures, m.backlog, m.dead)
	}
	return m
}
