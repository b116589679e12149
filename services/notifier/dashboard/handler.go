package dashboard

import (
	"bytes"
	"context"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"html/template"
	"mime"
	"net/http"
	"path"
	"time"

	"tidemark/internal/stream/bus"
)

const (
	// streamsMax limits the browsers that receive updates at a time.
	streamsMax = 64
	// keepAliveInterval is the longest time between two messages of a stream.
	keepAliveInterval = 5 * time.Second
	// writeTimeout is how long a browser may take to read a message.
	writeTimeout = 10 * time.Second
	// contentPolicy restricts the page to this server's files, and forbids inline scripts.
	contentPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
		"base-uri 'none'; form-action 'self'; frame-ancestors 'none'"
)

// Handler serves the page, the files that it loads and the stream of its changes.
func (s *Service) Handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", s.servePage)
	mux.HandleFunc("GET /dashboard/stream", s.serveStream)
	mux.HandleFunc("GET /dashboard/{file}", s.serveFile)
	return mux
}

func setSecurityHeaders(h http.Header) {
	h.Set("Content-Security-Policy", contentPolicy)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "no-referrer")
}

// signalVisit signals that a browser has loaded the page.
func (s *Service) signalVisit() {
	select {
	case s.visited <- struct{}{}:
	default: // already signalled
	}
}

func (s *Service) servePage(w http.ResponseWriter, r *http.Request) {
	s.signalVisit() // a browser without scripts has no stream, and reloads the page instead
	html, err := s.renderer.renderPage(s.currentPage(ParseQuery(r.URL.Query())))
	if err != nil {
		s.deps.Log.Error("page not rendered", "error", err)
		http.Error(w, "the page could not be rendered", http.StatusInternalServerError)
		return
	}
	setSecurityHeaders(w.Header())
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.Header().Set("Cache-Control", "no-store")
	_, _ = w.Write(html) // fails only if the browser is gone
}

func (s *Service) serveFile(w http.ResponseWriter, r *http.Request) {
	name := r.PathValue("file")
	text, ok := s.renderer.files[name]
	if !ok {
		http.NotFound(w, r)
		return
	}
	setSecurityHeaders(w.Header())
	w.Header().Set("Content-Type", mime.TypeByExtension(path.Ext(name)))
	w.Header().Set("Cache-Control", "max-age=3600") // the page's links include a version
	_, _ = w.Write(text)
}

// serveStream sends the page's parts whenever they change, until the browser disconnects or the service ends.
func (s *Service) serveStream(w http.ResponseWriter, r *http.Request) {
	select {
	case s.streams <- struct{}{}:
		defer func() { <-s.streams }()
		s.signalVisit()
	default:
		w.Header().Set("Retry-After", "30")
		http.Error(w, "too many browsers are receiving updates: reload the page to refresh it", http.StatusServiceUnavailable)
		return
	}
	setSecurityHeaders(w.Header())
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("Cache-Control", "no-store")
	out := http.NewResponseController(w)
	_ = out.SetReadDeadline(time.Time{}) // the server's deadline would end the stream; if unsupported, there is none
	if err := s.sendUpdates(r.Context(), w, out, ParseQuery(r.URL.Query())); err != nil && r.Context().Err() == nil {
		s.deps.Log.Debug("stream ended", "error", err)
	}
}

// update is the message that a browser receives.
type update struct {
	Title string `json:"title"`
	HTML  string `json:"html"`
}

// sendUpdates sends the live parts of the page whenever they change, and a keep-alive event otherwise.
func (s *Service) sendUpdates(ctx context.Context, w http.ResponseWriter, out *http.ResponseController, q Query) error {
	write := func(event string, data []byte) error {
		_ = out.SetWriteDeadline(time.Now().Add(writeTimeout)) // if unsupported, there is no deadline
		if _, err := fmt.Fprintf(w, "event: %s\nretry: 2000\ndata: %s\n\n", event, data); err != nil {
			return err
		}
		return out.Flush()
	}
	alive := time.NewTicker(keepAliveInterval)
	defer alive.Stop()
	var sent string
	for {
		changed := s.fold.Changed(bus.AnyStream)
		p := s.currentPage(q)
		html, err := s.renderer.renderLive(p)
		if err != nil {
			return err
		}
		if string(html) == sent {
			err = write("alive", []byte("{}"))
		} else {
			sent = string(html)
			var data []byte
			if data, err = json.Marshal(update{p.Headline.Title + " – " + p.Site, sent}); err == nil {
				err = write("page", data)
			}
		}
		if err != nil {
			return err
		}
		select {
		case <-changed:
		case <-alive.C:
		case <-s.ended:
			return nil
		case <-ctx.Done():
			return nil
		}
	}
}

//go:embed assets
var assets embed.FS

// renderer renders pages as HTML.
type renderer struct {
	pages   *template.Template
	files   map[string][]byte // the static assets, by name
	version string            // changes with the files
}

func newRenderer() (*renderer, error) {
	pages, err := template.ParseFS(assets, "assets/page.html")
	if err != nil {
		return nil, fmt.Errorf("dashboard: %w", err)
	}
	r := &renderer{pages: pages, files: map[string][]byte{}}
	sum := sha256.New()
	for _, name := range []string{"style.css", "script.js", "icon.svg"} {
		if r.files[name], err = assets.ReadFile("assets/" + name); err != nil {
			return nil, fmt.Errorf("dashboard: %w", err)
		}
		_, _ = sum.Write(r.files[name]) // a hash never fails
	}
	r.version = hex.EncodeToString(sum.Sum(nil)[:6])
	return r, nil
}

// renderPage renders the entire page, and renderLive only the parts that change.
func (r *renderer) renderPage(p Page) ([]byte, error) { return r.render("page", p) }

func (r *renderer) renderLive(p Page) ([]byte, error) { return r.render("live", p) }

func (r *renderer) render(name string, p Page) ([]byte, error) {
	var out bytes.Buffer
	if err := r.pages.ExecuteTemplate(&out, name, p); err != nil {
		return nil, fmt.Errorf("render the dashboard: %w", err)
	}
	return out.Bytes(), nil
}
