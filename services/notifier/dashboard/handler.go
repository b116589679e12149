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
	"net/url"
	"path"
	"time"

	"tidemark/internal/base/wait"
	"tidemark/internal/stream/bus"
)

const (
	// streamsMax limits the browsers that receive updates at a time.
	streamsMax = 64
	// keepAliveInterval is the longest time between two messages of a stream.
	keepAliveInterval = 5 * time.Second
	// updatePause is how long a stream gathers changes, so that a burst of events is rendered once.
	updatePause = 100 * time.Millisecond
	// writeTimeout is how long a browser may take to read a message.
	writeTimeout = 10 * time.Second
	// contentPolicy restricts the page to this server's files, and forbids inline scripts.
	contentPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
		"base-uri 'none'; form-action 'self'; frame-ancestors 'none'"
)

// Handler serves the pages, the files that they load and the stream of their changes.
func (s *Service) Handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", s.servePage)
	mux.HandleFunc("GET /directory", s.serveDirectory)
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
	wait.Wake(s.visited)
}

func (s *Service) servePage(w http.ResponseWriter, r *http.Request) {
	s.signalVisit() // a browser without scripts has no stream, and reloads the page instead
	s.send(w, http.StatusOK, "page", s.currentPage(ParseQuery(r.URL.Query())))
}

func (s *Service) serveDirectory(w http.ResponseWriter, r *http.Request) {
	name := requestedDirectory(r.URL.Query())
	if name == "" {
		http.Redirect(w, r, "/", http.StatusFound)
		return
	}
	s.signalVisit()
	s.requestDetails(name)
	s.awaitDetails(r.Context(), name)
	p := s.currentDirectory(name)
	status := http.StatusOK
	switch {
	case p.Found:
	case p.Headline.Title == notFound:
		status = http.StatusNotFound
	default: // the site has not said whether it exists
		status = http.StatusServiceUnavailable
	}
	s.send(w, status, "directory", p)
}

// send answers with a whole page.
func (s *Service) send(w http.ResponseWriter, status int, name string, page any) {
	html, err := s.renderer.render(name, page)
	if err != nil {
		s.deps.Log.Error("page not rendered", "error", err)
		http.Error(w, "the page could not be rendered", http.StatusInternalServerError)
		return
	}
	setSecurityHeaders(w.Header())
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.Header().Set("Cache-Control", "no-store")
	w.WriteHeader(status)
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
	if err := s.sendUpdates(r.Context(), w, out, r.URL.Query()); err != nil && r.Context().Err() == nil {
		s.deps.Log.Debug("stream ended", "error", err)
	}
}

// update is the message that a browser receives.
type update struct {
	Title string `json:"title"`
	HTML  string `json:"html"`
}

// sendUpdates sends the live parts of the page whenever they change, and a keep-alive event otherwise.
func (s *Service) sendUpdates(ctx context.Context, w http.ResponseWriter, out *http.ResponseController, query url.Values) error {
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
	for pause := time.Duration(0); wait.Sleep(ctx, pause); pause = updatePause {
		changed := s.fold.Changed(bus.AnyStream)
		title, html, err := s.renderLive(query)
		if err != nil {
			return err
		}

		if string(html) == sent {
			err = write("alive", []byte("{}"))
		} else {
			sent = string(html)
			var data []byte
			if data, err = json.Marshal(update{title, sent}); err == nil {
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
	return nil
}

// renderLive renders the parts that change: of the directory's page if the query names one, and else of the overview.
func (s *Service) renderLive(query url.Values) (title string, html []byte, err error) {
	if name := requestedDirectory(query); name != "" {
		s.requestDetails(name)
		p := s.currentDirectory(name)
		html, err = s.renderer.render("directory-live", p)
		return p.Title(), html, err
	}
	p := s.currentPage(ParseQuery(query))
	html, err = s.renderer.render("page-live", p)
	return p.Title(), html, err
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
	functions := template.FuncMap{"count": count, "spans": spans}
	pages, err := template.New("").Funcs(functions).ParseFS(assets, "assets/*.html")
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

func (r *renderer) render(name string, p any) ([]byte, error) {
	var out bytes.Buffer
	if err := r.pages.ExecuteTemplate(&out, name, p); err != nil {
		return nil, fmt.Errorf("render the dashboard: %w", err)
	}
	return out.Bytes(), nil
}
