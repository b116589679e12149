package server

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/spf13/pflag"

	"tidemark/internal/auth/certificate"
	"tidemark/internal/daemon/telemetry"
	"tidemark/internal/gateway"
)

// gatewayHTTP serves a gateway's probes and metrics.
type gatewayHTTP struct {
	// flags has only the HTTP flags set. They are those of serve, so that both protect a listener in the same way.
	flags Config
	token string
	tls   *certificate.Certificate // nil: none
}

// register defines --http, and the --http-* flags of serve.
func (h *gatewayHTTP) register(f *pflag.FlagSet) {
	ofServe := pflag.NewFlagSet("serve", pflag.ContinueOnError)
	h.flags.Register(ofServe)
	ofServe.VisitAll(func(one *pflag.Flag) {
		if strings.HasPrefix(one.Name, "http-") {
			f.AddFlag(one)
		}
	})
	f.StringVar(&h.flags.http, "http", "", "`address` for metrics and health checks, like 127.0.0.1:8081 (default: none)")
}

// check validates the flags, and reads the files that they name.
func (h *gatewayHTTP) check(given *pflag.FlagSet, insecure bool) (err error) {
	cfg := &h.flags
	cfg.admission.insecure = insecure
	if err := cmp.Or(cfg.auth.check(), cfg.checkAddresses(), cfg.checkUsed(given)); err != nil {
		return err
	}
	if h.tls, err = cfg.auth.httpTLS.open(); err != nil {
		return err
	}
	h.token, err = readHTTPToken(cfg.auth.httpToken)
	return err
}

// listen opens the listener of --http, with TLS if that is configured. It returns nil if there is no --http.
func (h *gatewayHTTP) listen(ctx context.Context) (net.Listener, error) {
	if h.flags.http == "" {
		return nil, nil //nolint:nilnil // no HTTP is the default
	}
	l, err := listen(ctx, h.flags.http)
	if err == nil && h.tls != nil {
		l = tls.NewListener(l, h.tls.Config())
	}
	return l, err
}

func (h *gatewayHTTP) serve(
	ctx context.Context, l net.Listener, client *gateway.Client, metrics prometheus.Gatherer, log *slog.Logger,
) error {
	return telemetry.Serve(ctx, l, telemetry.Config{
		Title: "gateway " + client.ID().String(), Metrics: metrics, Log: log.With("part", "http"),
		Token: h.token, Names: h.flags.httpNames(), AnyName: h.tls != nil,
		Ready: []telemetry.Check{
			{Name: "connection", Test: func() error { return checkAnyConnected(client.Sites()) }},
			// Health checks are answered without the token. So if there is a token, their errors must not reveal the sites' URLs.
			{Name: "credentials", Test: func() error { return checkNoneRefused(client.Sites(), h.token == "") }},
		},
	})
}

// checkAnyConnected passes if at least one site is connected. A gateway has several sites so that some may be down.
func checkAnyConnected(sites []gateway.SiteStatus) error {
	if slices.ContainsFunc(sites, func(s gateway.SiteStatus) bool { return s.State == gateway.Connected }) {
		return nil
	}
	return errors.New("no site is connected: the log says why")
}

// checkNoneRefused fails if any site refuses the gateway's key, or has a certificate that the gateway refuses. Such a
// refusal does not end by itself, and a fail-over to that site would end in errors. The error includes the sites' URLs
// only if showURLs is set.
func checkNoneRefused(sites []gateway.SiteStatus, showURLs bool) error {
	var problems []string
	for i, s := range sites {
		name := fmt.Sprint("site ", i+1)
		if showURLs {
			name += " (" + s.URL + ")"
		}
		switch s.State {
		case gateway.KeyRefused:
			problems = append(problems, name+" refuses the gateway's key")
		case gateway.CertificateRefused:
			problems = append(problems, "the certificate of "+name+" is refused")
		case gateway.OtherSite:
			problems = append(problems, "another site answers in place of "+name)
		default:
		}
	}
	if len(problems) == 0 {
		return nil
	}
	return fmt.Errorf("%s: the log says what to do", strings.Join(problems, ", and "))
}
