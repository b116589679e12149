// Package certificate loads a listener's TLS certificate, and reloads it when its files change, so that it can be
// renewed while the process serves. It also warns before a certificate expires.
//
// A listener without files gets its certificate from the site's own [Authority], and the process renews it.
package certificate

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log/slog"
	"os"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"tidemark/internal/base/lists"
	"tidemark/internal/base/textfile"
	"tidemark/internal/base/wait"
)

// fileBytesMax bounds a PEM file. Some contain all authorities that a system trusts.
const fileBytesMax = 4 << 20

// Files names a listener's PEM files.
type Files struct {
	Certificate, Key string
	// ClientAuthorities has the authorities, one of which must have signed a client's certificate. If it is empty, clients
	// need no certificate.
	ClientAuthorities string
}

// Certificate is the reloadable certificate of a listener.
type Certificate struct {
	Listener string // nats, nbd or http
	files    Files
	current  atomic.Pointer[content]
}

// content is the result of the last successful read of the files, or of the last renewal.
type content struct {
	config   *tls.Config
	validity Validity
	digest   [sha256.Size]byte // of the files
	issuer   *issuer           // nil if it is from files
}

// Open reads the certificate of a listener.
func Open(listener string, files Files) (*Certificate, error) {
	c := &Certificate{Listener: listener, files: files}
	_, err := c.Reload()
	return c, err
}

// Config returns the listener's TLS configuration. Each connection gets the most recently loaded certificate. A nil
// Certificate yields nil, for plain text.
func (c *Certificate) Config() *tls.Config {
	if c == nil {
		return nil
	}
	config := c.current.Load().config.Clone()
	config.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) { return c.current.Load().config, nil }
	return config
}

// Validity returns the certificate's validity period.
func (c *Certificate) Validity() Validity { return c.current.Load().validity }

// Reload reads the files again, and reports whether they had changed. After an error the previous content stays in use.
func (c *Certificate) Reload() (changed bool, err error) {
	var texts [3][]byte // the certificate, the key and the clients' authorities
	digest := sha256.New()
	for i, file := range []string{c.files.Certificate, c.files.Key, c.files.ClientAuthorities} {
		if file == "" {
			continue
		}
		if texts[i], err = readPEM(file); err != nil {
			return false, err
		}
		_, _ = fmt.Fprintf(digest, "%d %s", len(texts[i]), texts[i]) // writes to a hash never fail
	}
	next := &content{digest: [sha256.Size]byte(digest.Sum(nil))}
	if before := c.current.Load(); before != nil && before.digest == next.digest {
		return false, nil
	}

	pair, err := tls.X509KeyPair(texts[0], texts[1])
	if err != nil {
		return false, fmt.Errorf("%s and %s: %w", c.files.Certificate, c.files.Key, err)
	}
	next.validity = Validity{pair.Leaf.NotBefore, pair.Leaf.NotAfter}
	next.config = &tls.Config{Certificates: []tls.Certificate{pair}, MinVersion: tls.VersionTLS12}
	if file := c.files.ClientAuthorities; file != "" {
		next.config.ClientAuth = tls.RequireAndVerifyClientCert
		if next.config.ClientCAs, err = pool(file, texts[2]); err != nil {
			return false, err
		}
	}
	c.current.Store(next)
	return true, nil
}

// Authorities reads the certificates of a file in PEM.
func Authorities(file string) (*x509.CertPool, error) {
	text, err := readPEM(file)
	if err != nil {
		return nil, err
	}
	return pool(file, text)
}

func pool(file string, text []byte) (*x509.CertPool, error) {
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("%s holds no certificate", file)
	}
	return pool, nil
}

// readPEM reads a PEM file. Text outside the blocks is ignored, and may be in any encoding.
func readPEM(file string) ([]byte, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }() // only read
	text, err := io.ReadAll(io.LimitReader(textfile.NewReader(f), fileBytesMax+1))
	if err != nil {
		return nil, err
	}
	if len(text) > fileBytesMax {
		return nil, fmt.Errorf("%s is longer than %d bytes", file, fileBytesMax)
	}
	return text, nil
}

// Validity is the period in which a certificate is valid.
type Validity struct{ From, Until time.Time }

// renewalNotice is how long before its expiry a certificate is due for renewal.
const renewalNotice = 30 * 24 * time.Hour

// Due returns when the certificate should be renewed: a month before it expires, or in the last third of a short
// validity.
func (v Validity) Due() time.Time { return v.Until.Add(-min(renewalNotice, v.Until.Sub(v.From)/3)) }

// Problem describes what is wrong at the time at with a certificate of this validity, or returns "" if nothing is
// wrong. refused is true if clients reject the certificate, and false if it only needs to be renewed soon.
func (v Validity) Problem(at time.Time) (what string, refused bool) {
	switch {
	case !at.Before(v.Until):
		return "it expired on " + day(v.Until), true
	case at.Before(v.From):
		return "it is not valid before " + v.From.Format(time.RFC3339) + ": is this host's clock right?", true
	case !at.Before(v.Due()):
		return "it expires on " + day(v.Until), false
	}
	return "", false
}

func day(at time.Time) string { return at.Format(time.DateOnly) }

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

// Watch reloads certificates whenever their files change, renews those of [Issue], and logs their problems, until ctx
// ends. The first check runs at once.
func Watch(ctx context.Context, log *slog.Logger, all []*Certificate) error {
	reloaders := lists.Map(all, func(c *Certificate) *reloader {
		return &reloader{Certificate: c, log: log.With("listener", c.Listener)}
	})
	tick := time.NewTicker(checkInterval)
	defer tick.Stop()
	for {
		for _, r := range reloaders {
			r.check(time.Now())
		}
		if !wait.Receive(ctx, tick.C) {
			return nil
		}
	}
}

// check reloads or renews one certificate, and logs a message if the certificate is invalid or expires soon. It repeats
// the same message at most once per warnInterval. A reload can fail merely because the files are just being replaced,
// so a failure is logged only at the second consecutive check that fails.
func (r *reloader) check(now time.Time) {
	changed, err := r.refresh(now)
	switch {
	case err == nil:
		r.failures = 0
	case r.failures < 2:
		r.failures++
		if r.failures == 2 {
			r.log.Error("the certificate's files changed and cannot be used: the previous one stays in use", "error", err)
		}
	}
	if changed {
		r.logged = ""
		r.log.Info("the certificate was renewed", "expires", r.Validity().Until)
	}

	problem, refused := r.Validity().Problem(now)
	loggedRecently := problem == r.logged && now.Sub(r.loggedAt) < warnInterval
	if problem == "" || loggedRecently {
		return
	}
	r.logged = problem
	r.loggedAt = now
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
			}, func() float64 { return float64(c.Validity().Until.Unix()) }),
			prometheus.NewGaugeFunc(prometheus.GaugeOpts{
				Name: "tidemark_certificate_renewal_timestamp_seconds", ConstLabels: labels,
				Help: "From when on the certificate that a listener shows is to be renewed.",
			}, func() float64 { return float64(c.Validity().Due().Unix()) }),
		)
	}
}
