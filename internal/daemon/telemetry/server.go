package telemetry

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"fmt"
	"html/template"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"tidemark/internal/base/wait"
)

const (
	headerTimeout  = 5 * time.Second
	requestTimeout = 30 * time.Second
	idleTimeout    = time.Minute
	headerBytesMax = 32 << 10
	drainTimeout   = 2 * time.Second
)

// Config configures the HTTP server.
type Config struct {
	Title   string // of the page: site and node
	Metrics prometheus.Gatherer
	// Live checks must pass for the process to be healthy. A check belongs there only if a restart cures its failure,
	// because a supervisor then restarts the process. Live and Ready checks must both pass for the process to be ready to
	// serve the clients of its directories. No check covers a replica, another site, or a limit that is reached.
	Live, Ready []Check
	// Home is the dashboard, which serves all other paths. If it is nil, Elsewhere returns a text on where to find it.
	// Elsewhere may be nil too.
	Home      http.Handler
	Elsewhere func(context.Context) string
	// Token, unless empty, is required in every request except those for health.
	Token string
	// Names are the host names, in lower case, that the server accepts besides localhost and IP addresses. They are not
	// checked if there is a token, or if AnyName is set because something else (TLS) proves that a browser meant this
	// server.
	Names   []string
	AnyName bool
	Log     *slog.Logger
}

// Handler serves /metrics, /healthz, /readyz and /process. The last is a page about this process, and is also the home
// page if cfg.Home is nil.
func Handler(cfg Config) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(cfg.Metrics, promhttp.HandlerOpts{}))
	running := Check{Name: "process", Test: func() error { return nil }}
	mux.Handle("GET /healthz", report([]Check{running}, cfg.Live))
	mux.Handle("GET /readyz", report(cfg.Live, cfg.Ready))
	mux.Handle("GET /process", page(cfg))
	if cfg.Home != nil {
		mux.Handle("GET /", cfg.Home)
	} else {
		mux.Handle("GET /{$}", page(cfg))
	}
	return mux
}

const pageText = `<!doctype html>
<html lang="en"><head><meta charset="utf-8"><title>Tidemark: {{.Title}}</title></head>
<body><h1>Tidemark: {{.Title}}</h1>
<table><tr><th>Part</th><th>State</th></tr>
{{range .Rows}}<tr><td>{{.Name}}</td><td>{{.State}}</td></tr>
{{end}}</table>
{{if .Elsewhere}}<p>{{.Elsewhere}}</p>
{{end}}<p><a href="/metrics">metrics</a> <a href="/healthz">health</a> <a href="/readyz">readiness</a></p>
</body></html>
`

type pageRow struct{ Name, State string }

// page serves the page about this process, which shows the result of each check.
func page(cfg Config) http.HandlerFunc {
	text := template.Must(template.New("page").Parse(pageText))
	return func(w http.ResponseWriter, r *http.Request) {
		var rows []pageRow
		for _, group := range [][]Check{cfg.Live, cfg.Ready} {
			for _, c := range group {
				state := "ok"
				if err := c.Test(); err != nil {
					state = err.Error()
				}
				rows = append(rows, pageRow{c.Name, state})
			}
		}
		elsewhere := ""
		if cfg.Home == nil && cfg.Elsewhere != nil {
			elsewhere = cfg.Elsewhere(r.Context())
		}
		w.Header().Set("Content-Type", "text/html; charset=utf-8")
		w.Header().Set("Content-Security-Policy", "default-src 'none'; frame-ancestors 'none'")
		if err := text.Execute(w, map[string]any{"Title": cfg.Title, "Rows": rows, "Elsewhere": elsewhere}); err != nil {
			cfg.Log.Debug("page not sent", "error", err)
		}
	}
}

// protected returns the server's [Handler], wrapped in its access check. If there is a token, requests must carry it.
// Otherwise they must use a known host name, unless cfg.AnyName is set.
func protected(cfg Config) http.Handler {
	switch {
	case cfg.Token != "":
		return requireToken(cfg.Token, Handler(cfg))
	case cfg.AnyName:
		return Handler(cfg)
	}
	return requireKnownHost(cfg.Names, Handler(cfg))
}

// Serve answers requests on the listener until ctx ends, and then briefly waits for those in flight.
func Serve(ctx context.Context, l net.Listener, cfg Config) error {
	srv := &http.Server{
		Handler:           protected(cfg),
		ReadHeaderTimeout: headerTimeout,
		ReadTimeout:       requestTimeout,
		WriteTimeout:      requestTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    headerBytesMax,
		ErrorLog:          slog.NewLogLogger(cfg.Log.Handler(), slog.LevelDebug),
	}
	stopped := make(chan error, 1)
	unwatch := context.AfterFunc(ctx, func() {
		drain, cancel := context.WithTimeout(context.WithoutCancel(ctx), drainTimeout)
		defer cancel()
		err := srv.Shutdown(drain)
		if errors.Is(err, context.DeadlineExceeded) {
			err = srv.Close()
		}
		stopped <- err
	})
	err := srv.Serve(l)
	if unwatch() { // it stopped although ctx has not ended
		return fmt.Errorf("serve HTTP on %s: %w", l.Addr(), err)
	}
	return <-stopped
}

// Check is one health check. Test returns nil, or an error that describes the problem. It is called for each request,
// from several goroutines, and must not block for long.
type Check struct {
	Name string
	Test func() error
}

var errNotYet = errors.New("not ready yet")

// Signalled returns a check that passes once the channel is closed.
func Signalled(name string, ready <-chan struct{}) Check {
	return Check{name, func() error {
		if !wait.Fired(ready) {
			return errNotYet
		}
		return nil
	}}
}

// report answers 200 if every check passes and 503 otherwise, with one line for each check.
func report(checks ...[]Check) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		status, body := http.StatusOK, ""
		for _, group := range checks {
			for _, c := range group {
				result := "ok"
				if err := c.Test(); err != nil {
					status = http.StatusServiceUnavailable
					result = err.Error()
				}
				body += fmt.Sprintf("%s: %s\n", c.Name, result)
			}
		}
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		w.Header().Set("Cache-Control", "no-store")
		w.WriteHeader(status)
		_, _ = w.Write([]byte(body)) // an error means that the client is gone
	}
}

// requireKnownHost admits only requests whose Host header is an IP address, localhost, or one of names. Health requests
// are exempt, because they reveal nothing.
//
// This prevents DNS rebinding. A web page that a browser on this host has loaded may send requests to the page's own
// domain name, and the owner of that name can point it at 127.0.0.1. But the browser then puts that foreign name into
// the Host header, so the request is refused. An IP address cannot be redirected in this way.
func requireKnownHost(names []string, h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		host := hostOf(r.Host)
		known := host == "localhost" || net.ParseIP(host) != nil || slices.Contains(names, host)
		if !known && !isHealthRequest(r) {
			refusal := fmt.Sprintf("this is not answered under the name %.100q: ask by address or as localhost, or start with --http-name", host)
			http.Error(w, refusal, http.StatusForbidden)
			return
		}
		h.ServeHTTP(w, r)
	})
}

// hostOf normalizes a request's Host for comparison: in lower case, without port, brackets and final dot.
func hostOf(host string) string {
	if name, _, err := net.SplitHostPort(host); err == nil {
		host = name
	}
	host = strings.TrimSuffix(strings.TrimPrefix(host, "["), "]")
	return strings.ToLower(strings.TrimSuffix(host, "."))
}

// isHealthRequest reports whether a request is for health or readiness.
func isHealthRequest(r *http.Request) bool {
	return r.URL.Path == "/healthz" || r.URL.Path == "/readyz"
}

// requireToken admits requests that carry the token, either as a bearer token (a scraper, curl) or as the password of
// any user (a browser prompts for it). Health requests are exempt, because a supervisor has no secret. An empty token
// admits all requests.
func requireToken(token string, h http.Handler) http.Handler {
	if token == "" {
		return h
	}
	want := sha256.Sum256([]byte(token))
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		got := sha256.Sum256([]byte(tokenOf(r)))
		if !isHealthRequest(r) && subtle.ConstantTimeCompare(got[:], want[:]) != 1 {
			w.Header().Set("WWW-Authenticate", `Basic realm="Tidemark", charset="UTF-8"`)
			http.Error(w, "the token is missing or wrong: send it as a bearer, or as the password of any user", http.StatusUnauthorized)
			return
		}
		h.ServeHTTP(w, r)
	})
}

// tokenOf returns the token that a request carries.
func tokenOf(r *http.Request) string {
	if _, password, ok := r.BasicAuth(); ok {
		return password
	}
	kind, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	if !strings.EqualFold(kind, "Bearer") {
		return ""
	}
	return token
}
