package dockerplugin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
)

const (
	requestBytesMax = 64 << 10
	// Docker waits two minutes for Create and Mount, and one for the rest. An answer before that can name the cause.
	longTimeout   = 110 * time.Second
	shortTimeout  = 50 * time.Second
	sweepInterval = 10 * time.Second
	// firstSweepDelay lets a container start whose Mount the previous plugin has answered just before it exited.
	firstSweepDelay = 3 * time.Second
)

// errUnanswered is the cause of an error that Docker must not get as a reply. The plugin closes the connection instead.
var errUnanswered = errors.New("it gets no reply")

// request is the body of any of Docker's requests.
type request struct {
	Name string
	ID   string // of the user of a mount
	Opts map[string]string

	conn net.Conn // on which it has arrived
}

// reply is the body of any reply. Docker takes a non-empty Err for a failure.
type reply struct {
	Err          string        `json:",omitempty"`
	Implements   []string      `json:",omitempty"`
	Capabilities *capabilities `json:",omitempty"`
	Mountpoint   string        `json:",omitempty"`
	Volume       *description  `json:",omitempty"`
	Volumes      []description `json:",omitempty"`
}

type capabilities struct{ Scope string }

// description is a volume as `docker volume inspect` shows it.
type description struct {
	Name       string
	Mountpoint string         `json:",omitempty"`
	CreatedAt  time.Time      `json:",omitzero"`
	Status     map[string]any `json:",omitempty"`
}

// connKey is the key of a request's connection in its context.
type connKey struct{}

// Serve answers Docker's requests, and detaches unused volumes, until ctx ends. It then finishes the running requests,
// because Docker cannot repeat them. Mounted volumes stay mounted when Serve returns.
func (p *Plugin) Serve(ctx context.Context, l net.Listener) error {
	ctx, cancel := context.WithCancel(ctx)
	var background sync.WaitGroup
	defer background.Wait()
	defer cancel()
	background.Go(func() { p.keepSweeping(ctx) })
	background.Go(func() { p.finishRemovals(ctx) })
	return p.serveRequests(ctx, l)
}

// serveRequests serves HTTP on l until ctx ends, and then gives the running requests [longTimeout] to finish.
func (p *Plugin) serveRequests(ctx context.Context, l net.Listener) (err error) {
	server := &http.Server{
		Handler: p.handler(ctx.Done()), ReadHeaderTimeout: shortTimeout,
		ConnContext: func(ctx context.Context, c net.Conn) context.Context { return context.WithValue(ctx, connKey{}, c) },
	}
	var accepting sync.WaitGroup
	defer accepting.Wait()
	failed := make(chan error, 1)
	accepting.Go(func() { failed <- server.Serve(l) })
	select {
	case err = <-failed:
	case <-ctx.Done():
	}

	finishing, cancel := context.WithTimeout(context.WithoutCancel(ctx), longTimeout)
	defer cancel()
	if server.Shutdown(finishing) != nil {
		_ = server.Close()
	}
	return err
}

func (p *Plugin) keepSweeping(ctx context.Context) {
	for delay := firstSweepDelay; wait.Sleep(ctx, delay); delay = sweepInterval {
		p.sweep(ctx)
	}
}

// readRequest decodes the body of a Docker request, if its method has arguments. It returns [errUnanswered], which
// closes the connection without a reply, for a missing body and for a malformed Get. Docker would take an error in the
// reply to a Get to mean that the volume does not exist.
func readRequest(method string, body io.Reader) (in request, _ error) {
	if method == "Plugin.Activate" || method == "VolumeDriver.Capabilities" || method == "VolumeDriver.List" {
		return in, nil
	}
	switch err := json.NewDecoder(body).Decode(&in); {
	case err == nil:
		return in, nil
	case errors.Is(err, io.EOF):
		return in, fmt.Errorf("%w: Docker has repeated it without its body", errUnanswered)
	case method == "VolumeDriver.Get":
		return in, fmt.Errorf("%w: it is malformed: %w", errUnanswered, err)
	default:
		return in, fault.New(fault.Usage, "the request is malformed: %w", err)
	}
}

// handler routes Docker's requests. An error becomes the reply's Err, except [errUnanswered], which closes the connection.
func (p *Plugin) handler(stopping <-chan struct{}) http.Handler {
	mux := http.NewServeMux()
	on := func(method string, timeout time.Duration, f func(context.Context, request) (reply, error)) {
		mux.HandleFunc("POST /"+method, func(w http.ResponseWriter, r *http.Request) {
			ctx, cancel := context.WithTimeout(r.Context(), timeout)
			defer cancel()
			var out reply
			in, err := readRequest(method, http.MaxBytesReader(w, r.Body, requestBytesMax))
			if err == nil {
				in.conn, _ = ctx.Value(connKey{}).(net.Conn)
				out, err = f(ctx, in)
			}

			unanswered := errors.Is(err, errUnanswered)
			// not_found is normal and is not logged, because Docker asks every plugin about every volume name.
			failed := err != nil && fault.CodeOf(err) != fault.NotFound
			if unanswered || failed {
				p.cfg.Log.Warn("a request has failed", "request", method, "volume", in.Name, "error", err)
			}
			if unanswered {
				panic(http.ErrAbortHandler)
			}
			w.Header().Set("Content-Type", "application/vnd.docker.plugins.v1+json")
			if err != nil {
				out = reply{Err: strings.ReplaceAll(err.Error(), "\n", "; ")}
				w.WriteHeader(http.StatusInternalServerError)
			}
			_ = json.NewEncoder(w).Encode(out) // it fails only if Docker has hung up
		})
	}
	always := func(r reply) func(context.Context, request) (reply, error) {
		return func(context.Context, request) (reply, error) { return r, nil }
	}

	on("Plugin.Activate", shortTimeout, always(reply{Implements: []string{"VolumeDriver"}}))
	on("VolumeDriver.Capabilities", shortTimeout, always(reply{Capabilities: &capabilities{Scope: "global"}}))
	on("VolumeDriver.Create", longTimeout, p.create)
	on("VolumeDriver.Remove", shortTimeout, p.remove)
	on("VolumeDriver.Get", shortTimeout, func(ctx context.Context, r request) (reply, error) { return p.get(ctx, r, stopping) })
	on("VolumeDriver.List", shortTimeout, p.list)
	on("VolumeDriver.Path", shortTimeout, p.path)
	on("VolumeDriver.Mount", longTimeout, p.mount)
	on("VolumeDriver.Unmount", shortTimeout, p.unmount)
	return mux
}
