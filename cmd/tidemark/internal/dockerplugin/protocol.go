package dockerplugin

import (
	"context"
	"encoding/json"
	"errors"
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
)

// request is the body of any of Docker's requests.
type request struct {
	Name string
	ID   string // of the user of a mount
	Opts map[string]string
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

// Serve answers Docker, and releases unused volumes, until ctx ends. It leaves mounted what is mounted.
func (p *Plugin) Serve(ctx context.Context, l net.Listener) error {
	ctx, cancel := context.WithCancel(ctx)
	var background sync.WaitGroup
	defer background.Wait()
	defer cancel()
	server := &http.Server{Handler: p.handler(), ReadHeaderTimeout: shortTimeout, BaseContext: func(net.Listener) context.Context { return ctx }}
	background.Go(func() {
		for p.sweep(ctx); wait.Sleep(ctx, sweepInterval); {
			p.sweep(ctx)
		}
		_ = server.Close()
	})
	if err := server.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

func (p *Plugin) handler() http.Handler {
	mux := http.NewServeMux()
	on := func(method string, timeout time.Duration, f func(context.Context, request) (reply, error)) {
		mux.HandleFunc("POST /"+method, func(w http.ResponseWriter, r *http.Request) {
			ctx, cancel := context.WithTimeout(r.Context(), timeout)
			defer cancel()
			var in request
			var out reply
			err := json.NewDecoder(http.MaxBytesReader(w, r.Body, requestBytesMax)).Decode(&in)
			if err == nil || errors.Is(err, io.EOF) { // some requests have no body
				out, err = f(ctx, in)
			} else {
				err = fault.New(fault.Usage, "the request is malformed: %w", err)
			}
			if r.Context().Err() != nil { // the plugin stops: without a reply, Docker sends the request again
				panic(http.ErrAbortHandler)
			}
			w.Header().Set("Content-Type", "application/vnd.docker.plugins.v1+json")
			if err != nil {
				out = reply{Err: strings.ReplaceAll(err.Error(), "\n", "; ")}
				if fault.CodeOf(err) != fault.NotFound { // Docker asks every plugin about every name
					p.cfg.Log.Warn("a request has failed", "request", method, "volume", in.Name, "error", err)
				}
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
	on("VolumeDriver.Get", shortTimeout, p.get)
	on("VolumeDriver.List", shortTimeout, p.list)
	on("VolumeDriver.Path", shortTimeout, p.path)
	on("VolumeDriver.Mount", longTimeout, p.mount)
	on("VolumeDriver.Unmount", shortTimeout, p.unmount)
	return mux
}
