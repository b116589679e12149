package certificate

import (
	"context"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

const (
	lookEvery = 10 * time.Second
	tellEvery = 24 * time.Hour // between repeats of the same warning
)

// reloader reloads and monitors one certificate.
type keeper struct {
	*Certificate
	log      *slog.Logger
	told     string // the problem that was logged last
	toldAt   time.Time
	failures int // consecutive failed reloads, counted up to 2
}

// Watch reloads certificates whenever their files change, and logs their problems, until ctx ends. The first check runs
// at once.
func Keep(ctx context.Context, log *slog.Logger, all []*Certificate) error {
	keepers := make([]*keeper, len(all))
	for i, c := range all {
		keepers[i] = &keeper{Certificate: c, log: log.With("listener", c.Listener)}
	}
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	for {
		for _, k := range keepers {
			k.look(time.Now())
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
func (k *keeper) look(now time.Time) {
	changed, err := k.Reload()
	switch {
	case err == nil:
		k.failures = 0
	case k.failures < 2:
		if k.failures++; k.failures == 2 {
			k.log.Error("the certificate's files changed and cannot be used: the one before is shown on", "error", err)
		}
	}
	if changed {
		k.told = ""
		k.log.Info("the certificate was renewed", "expires", k.Life().Until)
	}
	ails, refused := k.Life().Ails(now)
	if ails == "" || ails == k.told && now.Sub(k.toldAt) < tellEvery {
		return
	}
	k.told, k.toldAt = ails, now
	if refused {
		k.log.Error("clients refuse the certificate: replace its files, they are read again at once", "reason", ails)
		return
	}
	k.log.Warn("the certificate is to be renewed: replace its files, they are read again at once", "reason", ails)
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
