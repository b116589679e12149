package server

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/wait"
	"tidemark/internal/daemon/restoreguard"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// guestbooksTimeout bounds the question to the guestbooks of other processes.
const guestbooksTimeout = time.Second

// defaultGuestbook is the environment variable with which the systemd units propose a location for the guestbook (see
// package restoreguard) outside the data volume. Unlike the flag's own variable, it yields to a configuration file and
// to a guestbook that already exists next to the data folder.
const defaultGuestbook = "TIDEMARK_DEFAULT_GUESTBOOK"

// guestbookFile returns the path of the guestbook, the file that records the site's users so that a restored backup can
// be detected. The path is that of --guestbook, or else DATA.guests next to the data folder. If DATA.guests does not
// exist, the path in the variable [defaultGuestbook] is used instead, provided that its folder exists.
func (cfg *Config) guestbookFile() (string, error) {
	data, err := filepath.Abs(cfg.data) // so that "." also has a name
	if err != nil {
		return "", fmt.Errorf("find a place beside the data folder: %w", err)
	}
	file := data + ".guests"
	if offered := os.Getenv(defaultGuestbook); offered != "" {
		_, besideDataErr := os.Stat(file)
		_, offeredFolderErr := os.Stat(filepath.Dir(offered))
		if offeredFolderErr == nil && besideDataErr != nil {
			file = offered
		}
	}
	return cmp.Or(cfg.auth.guestbook, file), nil
}

// fallbackGuestbook returns the path of the guestbook for a process that may not write outside its data folder.
func (cfg *Config) fallbackGuestbook() string { return filepath.Join(cfg.data, "guests") }

// dropReplacedKeys deletes the files of built-in keys that the guestbook knows as replaced, so that the process makes
// new ones. Such a file has come back with a backup, and its former holder may still have a copy.
func (c *credentials) dropReplacedKeys(cfg *Config) error {
	book, err := cfg.guestbookFile()
	if err != nil {
		return err
	}
	if c.replaced, err = restoreguard.Replaced(book, cfg.fallbackGuestbook()); err != nil {
		return err
	}
	for _, name := range ownUsers() {
		file := filepath.Join(cfg.data, name+keyExtension)
		key, err := keys.Load(file)
		if err != nil || !slices.Contains(c.replaced, key.Public()) { // openKey reports the error
			continue
		}
		if err := os.Remove(file); err != nil {
			return fmt.Errorf("replace the restored key of %s: %w", name, err)
		}
		c.renewed = append(c.renewed, api.Principal{Kind: api.KindOwnUser, Name: name, Key: key.Public()})
	}
	return nil
}

// openGuestbook has the process tell which site it belongs to, and loads the guestbook if the process needs one: to
// report a restore, or to keep users out of its embedded server.
func (p *process) openGuestbook(ctx context.Context) error {
	// The site's other processes reconnect until they have stopped, so this process's stop signal must not end the answers.
	serving, stop := context.WithCancel(context.WithoutCancel(ctx))
	p.stopIdentity = stop
	p.undo = append(p.undo, stop)
	p.permitted = p.bus.ServeIdentity(serving, api.Identity{UUID: p.node.Site.UUID, Name: p.node.Site.Name})
	if !p.cfg.serves(servicePolicy) && !p.cfg.requiresAuth() {
		p.creds.dialer.KeptOut = func(peer events.PeerAdded) bool { return p.othersKeepOut(serving, peer) }
		return nil
	}

	own := map[string]string{restoreguard.SiteKey: p.creds.dialer.Public()}
	for name, key := range p.creds.own {
		own[name] = key.Public()
	}
	file, err := p.cfg.guestbookFile()
	if err != nil {
		return err
	}
	cfg := restoreguard.Config{
		Bus: p.bus, Log: p.log.With("part", "guestbook"), File: file, Fallback: p.cfg.fallbackGuestbook(),
		Site: p.node.Site.UUID, Name: p.node.Site.Name, Node: p.node.Name, Own: own, Renewed: p.creds.renewed,
	}
	for _, was := range cfg.Renewed {
		cfg.Log.Warn("a restored key had been replaced, so it is replaced again: give the new file to the key's users", "key", was.Name+keyExtension)
	}
	// A single embedded server needs no other guestbook, and its users should not wait for one. Its policy service may
	// run elsewhere, but then it has no say about the server's users.
	if p.nats == nil || p.member() != nil {
		cfg.Shares = p.permitted
	}
	if p.nats == nil && p.bus.Conn().Opts.Nkey != "" {
		asking, cancel := context.WithTimeout(ctx, p.cfg.Timeouts.Embedder)
		defer cancel()
		if err := api.LogInfo.Do(asking, api.ToSite(p.bus.Conn()), api.Nothing{}); rpc.IsNoResponder(err) { // no node embeds it
			cfg.ExternalServers = p.gatedServers
		}
	}
	p.guestbook = restoreguard.New(cfg)
	p.creds.dialer.KeptOut = p.guestbook.KeepsOut
	return nil
}

// othersKeepOut reports whether a restore has brought back a removed peer, for a process without a guestbook of its own.
func (p *process) othersKeepOut(ctx context.Context, peer events.PeerAdded) bool {
	if !wait.Fired(p.permitted) { // the server has the users of release 0.6.0
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, guestbooksTimeout)
	defer cancel()
	reports, _ := api.AccessCompare.Call(ctx, p.bus.Conn(), api.Nothing{}) // mirroring goes on while no policy service runs
	return restoreguard.BroughtBack(reports, peer)
}

// gatedServers returns the names of the external NATS servers that run. It returns none while they have the users of
// release 0.6.0, whose gate does not answer.
func (p *process) gatedServers() []string {
	select {
	case <-p.permitted:
	default:
		return nil
	}
	names := []string{p.bus.Conn().ConnectedServerName()}
	if monitored := p.monitored.Load(); monitored != nil {
		names = append(names, *monitored...)
	}
	return slices.DeleteFunc(names, func(name string) bool { return name == "" })
}

// keepGuestbook records the site's users in the guestbook, and answers `access compare`, until ctx ends.
func (p *process) keepGuestbook(ctx context.Context) error {
	amend := func(r *api.AccessReport) {
		for i := range r.Changes {
			r.Changes[i].KeptOut = r.Changes[i].KeptOut && p.node.Auth // without keys, the site cannot tell its callers apart
		}
	}
	stop, err := rpc.Serve(ctx, p.bus.Conn(), p.log.With("part", "guestbook"), p.guestbook.Handlers(amend)...)
	if err != nil {
		return fmt.Errorf("answer requests about guests: %w", err)
	}
	defer stop()
	return p.guestbook.Run(ctx)
}
