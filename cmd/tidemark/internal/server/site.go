package server

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/redact"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/site"
	"tidemark/internal/daemon/streamrepair"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/natsd"
	"tidemark/services/journal"
)

// checkMounted refuses to create a new site in a data folder that has held a site before, because such a folder is
// probably the mount point of a volume that is not mounted. The evidence is the guestbook, a file outside the data
// folder in which a site records its users. The check is skipped with --new-site. It is also skipped with an external
// NATS server or in a cluster, where an empty folder is the normal state of a node whose disk was replaced.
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
			// If the folder still records its site, err is nil, and [process.examine] reports the missing streams.
			return err
		}
		return fault.New(fault.NotReady, "%s holds no site, but %s shows that it did: is a volume not mounted? To create a new, empty site there, remove that file or start once with --new-site",
			p.cfg.data, file)
	}
	return nil
}

// examine sets p.evidence to what the data folder records about its site. If the folder has belonged to a site, examine
// fails unless the site's streams exist. It checks this before the embedded NATS server starts, because the server
// would create an empty folder for the streams in the place where the operator should mount a volume or restore a
// backup. The streams of an external server or of a cluster need not be in this folder, so joinSite checks those later.
func (p *process) examine(context.Context) error {
	if p.cfg.NATSURL == "" {
		// First finish any change of the streams' files that a crash has interrupted.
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
	hasStream := func(stream string) (bool, error) { return natsd.HasStream(p.natsDir(), stream) }
	return p.evidence.Demand(p.streamsLocation(), hasStream)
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
	// With an external NATS server or a cluster, check now that the site's streams exist. For a single embedded server,
	// examine has checked that already.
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
		err = p.adoptSiteKeys(ctx)
	} else {
		err = p.storeProposedKeys()
	}
	if err != nil {
		return identity, err
	}
	return identity, site.Remember(p.cfg.data, identity, p.cfg.hostsDirectories())
}

// startAndRepair starts the embedded NATS server. If the server runs alone and some of its streams have unreadable
// messages, startAndRepair rebuilds those streams before any service reads them. It fails instead if a rebuild needs
// the operator's confirmation. data is the node's data folder.
func startAndRepair(ctx context.Context, cfg natsd.Config, data string) (*natsd.Server, error) {
	server, err := natsd.Start(ctx, cfg)
	if err != nil {
		return nil, err
	}
	if cfg.Cluster != nil { // the server answers nothing until the other nodes run, and they repair its streams
		return server, nil
	}
	damaged, err := streamrepair.Damaged(ctx, server, data, cfg.Log)
	if err != nil || len(damaged) == 0 {
		return stopOnError(server, err)
	}

	server.Stop()
	if manual := streamrepair.NeedOperator(damaged); len(manual) > 0 {
		return nil, fault.New(fault.Corrupt, "messages of the stream %s cannot be read: bring back a backup of all of %s, or see what `%s` can rebuild",
			strings.Join(manual, " and "), data, hints.Command("mend", "--data", data))
	}
	cfg.Log.Warn("streams with messages that cannot be read are rebuilt", "streams", damaged)
	if err := streamrepair.RepairAutomatically(ctx, cfg, damaged); err != nil {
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

// growAndStart starts the embedded NATS server. If a cluster is configured and the node has run alone so far, it first
// converts the node's streams into replicated streams of the cluster. data is the node's data folder.
func growAndStart(ctx context.Context, cfg natsd.Config, data string) (*natsd.Server, error) {
	start := func(ctx context.Context, cfg natsd.Config) (*natsd.Server, error) {
		return startAndRepair(ctx, cfg, data)
	}
	connect := func(s *natsd.Server) (natsd.Replicator, error) {
		return bus.Connect(bus.Config{Name: "tidemark growth", Log: cfg.Log, Replicas: natsd.Replicas, Options: []nats.Option{s.InProcess()}})
	}
	if err := natsd.Grow(ctx, cfg, natsd.GrowthDeps{StartAlone: start, Connect: connect}); err != nil {
		return nil, err
	}
	return start(ctx, cfg)
}

// awaitSite blocks a cluster node while another node is growing an existing site into the cluster. Otherwise this node
// would create a second site, or use an incomplete one.
func (p *process) awaitSite(ctx context.Context) error {
	if p.nats == nil {
		return nil
	}
	return p.nats.AwaitSite(ctx)
}

// rollCallTimeout is how long a starting process listens for another process with its node name.
const rollCallTimeout = 500 * time.Millisecond

// checkNodeName sets p.dataID, the ID of the data folder. It fails if a process with another data folder is running
// under this node's name. The site treats the newest process with a name as that node. It would therefore assign the
// other process's directories to this process, which has none of their data.
//
// The check is skipped if this process hosts no directories. It is also skipped if this process embeds the site's only
// NATS server, because no other process can be connected yet.
func (p *process) checkNodeName(ctx context.Context) error {
	var err error
	if p.dataID, err = site.DataID(p.cfg.data); err != nil {
		return err
	}
	embedsOnlyServer := p.nats != nil && p.member() == nil
	if embedsOnlyServer || !p.cfg.hostsDirectories() {
		return nil
	}

	// Each running process answers a roll call with a heartbeat.
	nc := p.bus.Conn()
	sub, err := nc.SubscribeSync(events.HeartbeatsSubject(p.cfg.node))
	if err != nil {
		return fmt.Errorf("listen for the node %q: %w", p.cfg.node, err)
	}
	defer func() { _ = sub.Unsubscribe() }() // fails only if the connection does
	if err := nc.Publish(events.RollCallSubject, nil); err != nil {
		return fmt.Errorf("publish the roll call: %w", err)
	}

	listening, cancel := context.WithTimeout(ctx, rollCallTimeout)
	defer cancel()
	for {
		m, err := sub.NextMsgWithContext(listening)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, context.DeadlineExceeded):
			return nil
		case err != nil:
			return fmt.Errorf("listen for the node %q: %w", p.cfg.node, err)
		case p.isNameConflict(m):
			return fault.New(fault.Busy, "node %q of this site runs with another data folder: choose another name with --node", p.cfg.node)
		}
	}
}

// isNameConflict reports whether a heartbeat has this node's name and another data folder. A process that is leaving
// does not count.
func (p *process) isNameConflict(m *nats.Msg) bool {
	fact, err := events.Unmarshal(m.Data)
	heartbeat, ok := fact.(*events.Heartbeat)
	if err != nil || !ok {
		return false
	}
	return heartbeat.Node == p.cfg.node && !heartbeat.Leaving && heartbeat.Data != p.dataID
}

const (
	directoryPollInterval = 20 * time.Millisecond
	// directoryStatusTimeout bounds one request, which may go to a process that has just died.
	directoryStatusTimeout = time.Second
)

// awaitDirectories waits until the directories that this node hosted before it stopped are served again or have failed.
// It waits for at most Timeouts.Directories. It closes p.primariesReady as soon as only replicas are pending, because
// no writer waits for a replica. If the site's directories cannot be listed, for example because no policy service runs
// to assign them, it returns at once.
func (p *process) awaitDirectories(ctx context.Context) {
	ready := sync.OnceFunc(func() { close(p.primariesReady) })
	defer ready()
	if !p.cfg.hostsDirectories() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, p.cfg.Timeouts.Directories)
	defer cancel()
	for {
		list, err := api.DirectoryList.Call(ctx, api.ToSite(p.bus.Conn()), api.PoolFilter{})
		if err != nil {
			return
		}
		list = slices.DeleteFunc(list, func(d api.Directory) bool { return p.isSettled(ctx, d) })
		if len(list) == 0 {
			return
		}
		primaryPending := slices.ContainsFunc(list, func(d api.Directory) bool { return d.Role != events.Slave })
		if !primaryPending {
			ready()
		}
		if !wait.Sleep(ctx, directoryPollInterval) {
			p.log.Warn("directories are not served yet", "count", len(list), "first", list[0].Name)
			return
		}
	}
}

// isSettled reports whether this process has no more startup work for a directory. That is so if the directory is
// served, has failed, or is to be hosted by another node or process.
func (p *process) isSettled(ctx context.Context, d api.Directory) bool {
	elsewhere := d.Node != "" && d.Node != p.node.Name
	runsService := slices.Contains(p.cfg.services, events.ServiceOf(d.Role))
	if elsewhere || d.Error != "" || !runsService {
		return true
	}
	if d.State != overview.Mapped { // the directory is not at its assigned node yet
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, directoryStatusTimeout)
	defer cancel()
	status, err := api.DirectoryStatus.Call(ctx, api.ToHost(p.bus.Conn(), d.ID), api.Nothing{})
	if err != nil {
		return false
	}
	// A replica is served in any state. "replaying" is normal for it, but means that an owner is still recovering.
	recovering := status.State == string(journal.Opening) || status.State == string(journal.Replaying)
	return d.Role == events.Slave || !recovering
}
