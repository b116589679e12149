package main

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"strings"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/redact"
	"tidemark/internal/cluster/site"
	"tidemark/internal/daemon/streamrepair"
	"tidemark/internal/status/hints"
	"tidemark/internal/stream/natsd"
)

// checkMounted refuses to create a site in a folder whose guestbook shows that it has held one: it is probably a bare
// mount point. With an outside NATS server or a cluster, an empty folder is how a node's disk is replaced.
func (p *process) checkMounted(context.Context) error {
	if p.cfg.newSite || p.cfg.natsURL != "" || p.cfg.natsCluster() != nil {
		return nil
	}
	file, err := p.cfg.guestbookFile()
	if err != nil {
		return err
	}
	_, bookErr := os.Stat(file)
	_, storeErr := os.Stat(p.natsDir())
	if bookErr == nil && errors.Is(storeErr, fs.ErrNotExist) {
		if evidence, err := site.Examine(p.cfg.data); err != nil || evidence.Founded() {
			return err // examine says what else is missing
		}
		return fault.New(fault.NotReady, "%s holds no site, but %s shows that it did: is a volume not mounted? To create a new, empty site there, remove that file or start once with --new-site",
			p.cfg.data, file)
	}
	return nil
}

// examine looks what the data folder says of the site that it belongs to. The streams that the
// embedded NATS is to have are looked for before it runs: it would make their folder anew,
// where a volume should be mounted or a backup restored. A node of a cluster need keep none of
// them: the cluster is asked instead.
func (p *process) examine(context.Context) error {
	if p.cfg.natsURL == "" {
		if err := natsd.Settle(natsd.Config{Dir: p.natsDir(), Log: p.log}); err != nil {
			return err
		}
	}
	var err error
	if p.evidence, err = site.Examine(p.cfg.data); err != nil || p.cfg.natsURL != "" {
		return err
	}
	if clustered, err := natsd.Clustered(p.natsDir()); clustered || err != nil {
		return err
	}
	return p.evidence.Demand(p.store(), func(stream string) (bool, error) { return natsd.HasStream(p.natsDir(), stream) })
}

// natsDir is the folder of the embedded NATS.
func (p *process) natsDir() string { return site.Node{Data: p.cfg.data}.NATSDir() }

// store names where the site's streams are.
func (p *process) store() string {
	if p.cfg.natsURL != "" {
		return redact.URL(p.cfg.natsURL)
	}
	return p.natsDir()
}

// joinSite finds the site's identity, or founds it, and has the data folder keep it in mind.
func (p *process) joinSite(ctx context.Context) (site.Site, error) {
	if p.nats == nil || p.member() != nil {
		if err := p.evidence.Demand(p.store(), site.HeldBy(ctx, p.bus)); err != nil {
			return site.Site{}, err
		}
	}
	who, err := p.evidence.Join(ctx, p.bus, p.store(), p.cfg.site)
	if err != nil {
		return who, err
	}
	if p.member() != nil {
		if err := p.takeSiteKeys(ctx); err != nil {
			return who, err
		}
	}
	return who, site.Remember(p.cfg.data, who, p.cfg.serves(serviceJournal) || p.cfg.serves(serviceReplayer))
}

// startMended runs the embedded NATS. Streams with messages that cannot be read are made anew
// before anybody folds them, if that needs nobody's consent.
func startMended(ctx context.Context, cfg natsd.Config, data string) (*natsd.Server, error) {
	server, err := natsd.Start(ctx, cfg)
	if err != nil {
		return nil, err
	}
	if cfg.Cluster != nil { // it answers nothing until the others are there, and they mend what it lacks
		return server, nil
	}
	damaged, err := streamrepair.Damaged(ctx, server, data, cfg.Log)
	if err != nil || len(damaged) == 0 {
		return orStop(server, err)
	}
	server.Stop()
	if lasting := streamrepair.Lasting(damaged); len(lasting) > 0 {
		return nil, fault.New(fault.Corrupt, "messages of the stream %s cannot be read: bring back a backup of all of %s, or see what `%s` can make anew",
			strings.Join(lasting, " and "), data, hints.Command("mend", "--data", data))
	}
	cfg.Log.Warn("streams with messages that cannot be read are made anew", "streams", damaged)
	if err := streamrepair.Restless(ctx, cfg, damaged); err != nil {
		return nil, err
	}
	return natsd.Start(ctx, cfg)
}

// orStop stops a server that is of no use because of an error.
func orStop(server *natsd.Server, err error) (*natsd.Server, error) {
	if err != nil {
		server.Stop()
		return nil, err
	}
	return server, nil
}
