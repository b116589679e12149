package telemetry

import (
	"context"
	"errors"
	"fmt"
	"html/template"
	"log/slog"
	"net"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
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
	// because a supervisor then restarts the process. Live and Ready checks must pass for it to be ready to serve the
	// clients of the directories that it owns. Neither ever covers a replica, another site or a limit that is reached.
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

// Handler serves /metrics, /healthz, /readyz and /process, a page about this process, which is
// also the home page where there is no other.
func Handler(cfg Config) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(cfg.Metrics, promhttp.HandlerOpts{}))
	mux.Handle("GET /healthz", report([]Check{{"process", func() error { return nil }}}, cfg.Live))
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

// protected returns the handler wrapped in its access check.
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
