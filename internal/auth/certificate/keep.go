package certificate

import (
	"context"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

const (
	checkInterval = 10 * time.Second
	warnInterval  = 24 * time.Hour // between repeats of the same warning
)

// reloader reloads and monitors one certificate.
type reloader struct {
	*Certificate
	log      *slog.Logger
	logged   string // the problem that was logged last
	loggedAt time.Time
	failures int // consecutive failed reloads, counted up to 2
}

// Watch reloads certificates whenever their files change, and logs their problems, until ctx ends. The first check runs
// at once.
func Keep(ctx context.Context, log *slog.Logger, all []*Certificate) error {
	reloaders := make([]*reloader, len(all))
	for i, c := range all {
		reloaders[i] = &reloader{Certificate: c, log: log.With("listener", c.Listener)}
	}
	tick := time.NewTicker(checkInterval)
	defer tick.Stop()
	for {
		for _, r := range reloaders {
			r.check(time.Now())
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return nil
		}
	}
}

// check reloads the files. They may be read while they are being replaced, so an error is logged only if it persists at
// the next check.
func (r *reloader) check(now time.Time) {
	changed, err := r.Reload()
	switch {
	case err == nil:
		r.failures = 0
	case r.failures < 2:
		if r.failures++; r.failures == 2 {
			r.log.Error("the certificate's files changed and cannot be used: the previous one stays in use", "error", err)
		}
	}
	if changed {
		r.logged = ""
		r.log.Info("the certificate was renewed", "expires", r.Life().Until)
	}
	problem, refused := r.Life().Ails(now)
	if problem == "" || problem == r.logged && now.Sub(r.loggedAt) < warnInterval {
		return
	}
	r.logged, r.loggedAt = problem, now
	if refused {
		r.log.Error("clients refuse the certificate: replace its files, they are read again at once", "reason", problem)
		return
	}
	r.log.Warn("the certificate is to be renewed: replace its files, they are read again at once", "reason", problem)
}

// Register exports metrics of when the certificates expire, and when they are due for renewal.
func Register(r prometheus.Registerer, all []*Certificate) {
	for _, c := range all {
		labels := prometheus.Labels{"listener": c.Listener}
		r.MustRegister(
			prometheus.NewGaugeFunc(prometheus.GaugeOpts{
				Name: "tidemark_certificate_expiry_timestamp_seconds", ConstLabels: labels,
				Help: "When the certificate that a listener shows expires.",
			}, func() float64 { return float64(c.Life().Until.Unix()) }),
			prometheus.NewGaugeFunc(prometheus.GaugeOpts{
				Name: "tidemark_certificate_renewal_timestamp_seconds", ConstLabels: labels,
				Help: "From when on the certificate that a listener shows is to be renewed.",
			}, func() float64 { return float64(c.Life().Due().Unix()) }),
		)
	}
}
