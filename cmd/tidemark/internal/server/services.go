package server

import (
	"context"
	"log/slog"
	"runtime"
	"runtime/debug"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/cluster/lease"
	"tidemark/internal/daemon/program"
	"tidemark/internal/daemon/telemetry"
	"tidemark/internal/feature/scrub"
	"tidemark/internal/feature/usage"
	"tidemark/internal/freezer"
	"tidemark/internal/job"
	"tidemark/internal/loss"
	"tidemark/internal/proto/hints"
	"tidemark/internal/store"
	"tidemark/internal/stream/frontlog"
	"tidemark/internal/stream/frontlog/ring"
	"tidemark/internal/stream/natsd"
	"tidemark/services/journal"
	"tidemark/services/notifier"
	"tidemark/services/policy"
	"tidemark/services/replayer"
)

// service is what all services have in common.
type service interface {
	Run(ctx context.Context) error
	// Ready is closed when the service accepts requests.
	Ready() <-chan struct{}
}

// Timeouts are the timeouts of the program and its services. A service uses its defaults for the zero value.
type Timeouts struct {
	program.Timeouts `json:"Program"`

	Journal  journal.Timeouts
	Replayer replayer.Timeouts
	Policy   policy.Timeouts
	Notifier notifier.Timeouts
	Freezer  freezer.Timeouts
}

// DefaultTimeouts returns the timeouts of a process that no test has started.
func DefaultTimeouts() Timeouts { return Timeouts{Timeouts: program.DefaultTimeouts()} }

type namedService struct {
	name string
	service
}

// servers returns the embedded NATS server, or a nil interface if there is none.
func (p *process) servers() lease.Servers {
	if p.nats == nil {
		return nil
	}
	return p.nats
}

// rings returns the folder of the front logs, or nil if journals can have none.
func (p *process) rings() *ring.Folder {
	if p.nats == nil {
		return nil
	}
	return p.nats.Rings()
}

// openBindings loads what the node's NBD clients have opened. It returns nil if the process serves no NBD.
func (p *process) openBindings(log *slog.Logger) (*loss.Tracker, error) {
	if len(p.nbd) == 0 {
		return nil, nil //nolint:nilnil // the services take nil
	}
	return loss.Open(vfs.OS(), p.node.Data, log.With("part", "nbd"))
}

// createServices creates the configured services and the dashboard, and collects the services' NBD exports.
func (p *process) createServices(context.Context) error {
	files := vfs.NewBounded(vfs.OS(), vfs.OpenFilesMax()) // one limit for all stores
	store.LimitChecksums(p.cfg.memory.Budget().Checksums)
	scrubs := scrub.NewNode()
	load := &job.Load{}
	p.repositories.RememberIn(vfs.OS(), p.node.Data, p.log)
	siteLog := hints.LogAt(p.log, func() hints.Place { return hints.Place{Site: p.node.Site.Name, URL: p.node.URL} })
	bindings, err := p.openBindings(siteLog)
	if err != nil {
		return err
	}
	for _, name := range p.cfg.services {
		var s service
		log := siteLog.With("service", name)
		switch name {
		case serviceJournal:
			owner := journal.New(journal.Deps{
				Bus: p.bus, Node: p.node, Log: log, Metrics: p.metrics, Dialer: p.creds.dialer,
				JournalBytesMax: int64(p.cfg.journalBytesMax), Durability: p.cfg.durability,
				Settings: p.cfg.journal.settings, Lag: p.cfg.journal.lag(),
				FS: files, Scrubs: scrubs, Load: load, Servers: p.servers(),
				FrontLog: frontlog.Mode(p.cfg.journal.frontLog), Rings: p.rings(),
				NATS: p.natsURL(), Timeouts: p.cfg.Timeouts.Journal,
				Repositories: p.repositories, Bindings: bindings, Freezer: freezer.At(string(p.cfg.freezer), p.cfg.data),
			})
			p.exports = append(p.exports, owner.Exports())
			s = owner
		case serviceReplayer:
			follower := replayer.New(replayer.Deps{
				Bus: p.bus, Node: p.node, Log: log, Metrics: p.metrics, Dialer: p.creds.dialer,
				Lost:            natsd.DivergedStores(p.natsDir()),
				JournalBytesMax: int64(p.cfg.journalBytesMax), Durability: p.cfg.durability,
				FS: files, Scrubs: scrubs, Load: load, Timeouts: p.cfg.Timeouts.Replayer,
				Repositories: p.repositories, Bindings: bindings,
			})
			p.exports = append(p.exports, follower.Exports())
			s = follower
		case servicePolicy:
			s = policy.New(policy.Deps{
				Bus: p.bus, Node: p.node, Log: siteLog, Metrics: p.metrics, Dialer: p.creds.dialer, Timeouts: p.cfg.Timeouts.Policy,
			})
		case serviceNotifier:
			s = notifier.New(notifier.Deps{
				Bus: p.bus, Node: p.node, Log: siteLog, Metrics: p.metrics,
				Webhooks: p.cfg.webhooks.config, Timeouts: p.cfg.Timeouts.Notifier,
				Notify: p.cfg.notify.config, Assessed: p.recordAssessment,
			})
		}
		p.services = append(p.services, namedService{name, s})
	}
	p.metrics.MustRegister(usage.NewDiskMetrics(p.bus.Resources().Disks.Gauge()), telemetry.NodeInfo(p.node.Site.Name, p.node.Name))
	return p.createDashboard()
}

// VersionInfo is the output of `version`.
type VersionInfo struct {
	Version  string `json:"version"`
	Revision string `json:"revision"`
	Go       string `json:"go"`
	Platform string `json:"platform"`
	// Format is the newest message format that the program reads, and the one it writes.
	Format int `json:"format"`
}

// Version returns the version that the Go tool has recorded in the binary.
func Version() VersionInfo {
	v := VersionInfo{Version: "devel", Go: runtime.Version(), Platform: runtime.GOOS + "/" + runtime.GOARCH, Format: events.FormatVersion}
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return v
	}
	if m := info.Main.Version; m != "" && m != "(devel)" {
		v.Version = m
	}
	for _, s := range info.Settings {
		if s.Key == "vcs.revision" {
			v.Revision = s.Value
		}
	}
	return v
}
