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

// checkMounted refuses to create a site in a folder that has held one according to its guestbook: the folder is
// probably a bare mount point. With an external NATS server or a cluster, an empty folder is how a node's disk is
// replaced.
func (p *process) checkMounted(context.Context) error {
	if p.cfg.newSite || p.cfg.NATSURL != "" || p.cfg.natsCluster() != nil {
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
			return err // examine reports what else is missing
		}
		return fault.New(fault.NotReady, "%s holds no site, but %s shows that it did: is a volume not mounted? To create a new, empty site there, remove that file or start once with --new-site",
			p.cfg.data, file)
	}
	return nil
}

// examine reads what the data folder records about its site. It checks for the streams before the embedded NATS server
// starts, because the server would recreate their folder where a volume should be mounted or a backup restored. A
// cluster node may store none of the streams, so joinSite checks the cluster instead.
func (p *process) examine(context.Context) error {
	if p.cfg.NATSURL == "" {
		if err := natsd.Settle(natsd.Config{Dir: p.natsDir(), Log: p.log}); err != nil {
			return err
		}
	}
	var err error
	if p.evidence, err = site.Examine(p.cfg.data); err != nil || p.cfg.NATSURL != "" {
		return err
	}
	if clustered, err := natsd.Clustered(p.natsDir()); clustered || err != nil {
		return err
	}
	return p.evidence.Demand(p.streamsLocation(), func(stream string) (bool, error) { return natsd.HasStream(p.natsDir(), stream) })
}

// natsDir returns the folder of the embedded NATS server.
func (p *process) natsDir() string { return site.Node{Data: p.cfg.data}.NATSDir() }

// streamsLocation names where the site's streams are stored.
func (p *process) streamsLocation() string {
	if p.cfg.NATSURL != "" {
		return redact.URL(p.cfg.NATSURL)
	}
	return p.natsDir()
}

// joinSite reads or creates the site's identity, and records it in the data folder.
func (p *process) joinSite(ctx context.Context) (site.Site, error) {
	if p.nats == nil || p.member() != nil {
		if err := p.evidence.Demand(p.streamsLocation(), site.HeldBy(ctx, p.bus)); err != nil {
			return site.Site{}, err
		}
	}
	identity, err := p.evidence.Join(ctx, p.bus, p.streamsLocation(), p.cfg.site)
	if err != nil {
		return identity, err
	}
	if p.member() != nil {
		if err := p.adoptSiteKeys(ctx); err != nil {
			return identity, err
		}
	}
	return identity, site.Remember(p.cfg.data, identity, p.cfg.serves(serviceJournal) || p.cfg.serves(serviceReplayer))
}

// startAndRepair starts the embedded NATS server. It rebuilds streams with unreadable messages before any service reads
// them, if that needs no confirmation from the operator.
func startAndRepair(ctx context.Context, cfg natsd.Config, data string) (*natsd.Server, error) {
	server, err := natsd.Start(ctx, cfg)
	if err != nil {
		return nil, err
	}
	if cfg.Cluster != nil { // it answers nothing until the other nodes run, and they repair its streams
		return server, nil
	}
	damaged, err := streamrepair.Damaged(ctx, server, data, cfg.Log)
	if err != nil || len(damaged) == 0 {
		return stopOnError(server, err)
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

// stopOnError stops the server if err is not nil.
func stopOnError(server *natsd.Server, err error) (*natsd.Server, error) {
	if err != nil {
		server.Stop()
		return nil, err
	}
	return server, nil
}
