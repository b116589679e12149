package host

import (
	"context"
	"time"

	"tidemark/events"
	"tidemark/internal/feature/backup"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

func newBackups(d *Directory) *backup.Runner {
	s := d.Service
	return backup.NewRunner(backup.Config{
		Directory: d.Name, Site: s.Node.Site.Name, Node: s.Node.Name, Writer: s.Node.Site.UUID + "/" + string(d.ID),
		SiteUUID: s.Node.Site.UUID, Wakeup: d.Wakeup, Disks: s.Disks,
		Repositories: s.Repositories, FS: s.FS, Folder: d.Folder(), Log: d.Log, Emit: d.EmitAbout, Load: s.Load,
	})
}

// AllowBackups lets backups and restores run on the owner's copy, until ctx ends or stop is called. The copy must be
// complete, and have replayed its journal. primary is nil at a replica. For site, see [backup.Copy].SiteSchedules.
func (c *Copy) AllowBackups(ctx context.Context, primary *backup.Primary, site func() map[string]events.TreeScheduleSet) (stop func()) {
	return c.Dir.Backups.Attach(ctx, backup.Copy{Store: c.Store, Repairs: c.Repairs, Primary: primary, SiteSchedules: site})
}

// BackupHandlers returns the owner's handlers of [api.BackupCreate] and [api.BackupRestore].
func (d *Directory) BackupHandlers() []rpc.Handler {
	return []rpc.Handler{
		rpc.On(api.HostSubject(d.ID, api.BackupCreate), d.Backups.Create),
		rpc.On(api.HostSubject(d.ID, api.BackupRestore), d.Backups.Restore),
	}
}

// repositoryHandlers returns the handlers of the requests about the process's repositories.
func (s Service) repositoryHandlers() []rpc.Handler {
	return s.Repositories.Handlers(func(with string, what events.Lifecycle, detail string) {
		s.Events.Emit(events.LifecycleNoted{What: what, With: with, Detail: detail, Node: s.Node.Name, At: events.InstantOf(time.Now())})
	})
}
