package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"tidemark/internal/daemon/program"
	"tidemark/internal/harness/freeport"
)

// site is a `tidemark serve` process of the demo, with its folder and a client.
type demoSite struct {
	name, dir  string
	flags      []string // additional flags of serve
	executable string
	child      *child
	client     *Client
	nats       string // its NATS address, from the first start on
}

// start runs the site and waits until it is ready. After a restart it listens on the same address, because its peer has
// stored that.
func (s *demoSite) start(ctx context.Context) error {
	if err := s.launch(ctx); err != nil {
		return err
	}
	return s.awaitReady(ctx)
}

func (s *demoSite) launch(ctx context.Context) (err error) {
	if err := os.MkdirAll(s.dir, 0o700); err != nil {
		return fmt.Errorf("site %s: %w", s.name, err)
	}
	if s.nats == "" {
		if s.nats, err = freeport.Reserve(ctx); err != nil {
			return fmt.Errorf("site %s: %w", s.name, err)
		}
	}
	child, err := startChild(s.executable, append([]string{
		"serve", "--data", s.dir, "--site", s.name, "--node", s.name + "-1",
		"--nats-listen", s.nats, "--nbd", UnixPrefix + s.socket(), "--http", "127.0.0.1:0",
	}, s.flags...), filepath.Join(s.dir, "serve.log"))
	if err != nil {
		return fmt.Errorf("site %s: %w", s.name, err)
	}
	s.child = child
	return nil
}

func (s *demoSite) awaitReady(ctx context.Context) error {
	values, err := s.child.awaitReady(ctx)
	if err != nil {
		return fmt.Errorf("site %s: %w", s.name, err)
	}
	s.client = NewClient(ClientConfig{URL: values["nats"], Timeouts: program.DefaultTimeouts()})
	return nil
}

func (s *demoSite) socket() string { return filepath.Join(s.dir, "nbd.sock") }

// kill ends the site's process without warning.
func (s *demoSite) kill() {
	s.disconnect()
	s.child.kill()
}

func (s *demoSite) disconnect() {
	if s.client != nil {
		s.client.Close()
		s.client = nil
	}
}

// stop stops the site, whatever state the demo left it in.
func (s *demoSite) stop() error {
	s.disconnect()
	if s.child == nil {
		return nil
	}
	if err := s.child.stop(); err != nil {
		return fmt.Errorf("site %s did not stop cleanly: %w", s.name, err)
	}
	return nil
}
