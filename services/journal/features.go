package journal

import (
	"context"

	"tidemark/events"
	"tidemark/internal/feature/backup"
	"tidemark/internal/feature/history"
	"tidemark/internal/feature/scrub"
	"tidemark/internal/feature/usage"
	"tidemark/internal/host"
	"tidemark/internal/job"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/services/journal/internal/clones"
)

// addFeatures adds the features that concern the whole node.
func (e *environment) addFeatures() {
	usage.AddTo(e.shared)
	e.deps.Repositories.AddTo(e.shared)
	e.scrubService = scrub.AddTo(e.shared, e.deps.Scrubs)
}

// featureState is the state of a directory's features that outlasts its openings.
type featureState struct {
	scrubs  *scrub.Directory
	backups *backup.Runner
}

func (e *environment) newFeatureState(dir *host.Directory) featureState {
	return featureState{scrubs: e.scrubService.NewDirectory(dir), backups: e.deps.Repositories.NewRunner(dir)}
}

// features lists the features of a primary. [directory.serveRequests] starts them, stage by stage.
func (od *openDirectory) features() host.Features {
	return host.Features{
		od.Ageing(host.Opened, od.backupOnlySchedules),
		{Stage: host.Opened, Run: od.serveTrash},
		// The argument true says that the directory is primary here, so scrubs include its local images.
		od.res.scrubs.Lead(od.Copy, true),
		od.parcels.Feature(),
		{Stage: host.Recovered, Start: od.exports.start, Handlers: []rpc.Handler{api.SnapKeep.Handle(od.Dir.ID, od.exports.keep)}},
		od.res.backups.Feature(od.Copy, od.backupPrimary(), nil, od.backupOnlySchedules),
		{Stage: host.Ready, Start: od.schedules.Start, Handlers: od.scheduleHandlers(), Describe: od.describeSchedules},
		{Stage: host.Ready, Run: host.Task(od.clones.RemoveLeftovers), Handlers: []rpc.Handler{api.ImageCopy.Handle(od.Dir.ID, od.copyImage)}},
		od.history.Feature(host.Ready, od.catalog(), od.historyOps.recordMaintenance, od.historyHandlers()...),
	}
}

// featureJobs returns the sources of the features' jobs.
func (f featureState) featureJobs() []job.Source { return []job.Source{f.scrubs, f.backups.Jobs} }

// featureGauges returns the features' metrics.
func featureGauges() []host.Gauges {
	return []host.Gauges{history.Gauges(events.Master), scrub.Gauges(events.Master), backup.Gauges(events.Master)}
}

// backupPrimary returns the operations with which backups take snapshots, and restores make images.
func (od *openDirectory) backupPrimary() *backup.Primary {
	return &backup.Primary{
		Snapshots:      od.snapshots,
		Filler:         od.filler,
		Settled:        od.operations.AwaitSettled,
		Released:       od.schedules.Wake,
		CreateSnapshot: od.createSnapshot,
		Drain:          od.Applier.Drain,
		Logged:         func() events.Position { return od.Applier.Marks().Logged.Position },
	}
}

// newCopier returns the directory's copier of clones. The parts of od that the copier uses, such as od.operations and
// od.filler, must have been created already.
func (od *openDirectory) newCopier() *clones.Copier {
	return clones.New(clones.Config{
		Copy:          od.Copy,
		Catalog:       od.catalog(),
		Jobs:          od.res.backups.Jobs,
		Ops:           od.operations,
		Filler:        od.filler,
		SourceTimeout: od.timeouts().CloneSilence,
		Replaced: func() bool {
			may, is := od.replaced()
			return may || is
		},
	})
}

// copyImage answers [api.ImageCopy].
func (od *openDirectory) copyImage(ctx context.Context, r api.ImageCopyRequest) (api.ClonedImage, error) {
	cloned, err := od.clones.Copy(ctx, r)
	return cloned, od.res.wrapWithDirectory(err)
}
