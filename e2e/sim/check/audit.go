package check

import (
	"fmt"
	"path"
	"slices"
	"time"

	"tidemark/e2e/sim/model"
	"tidemark/e2e/sim/world"
	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

const (
	// tolerance is by how much a stated time may be off, because of rounding and of messages on their way.
	tolerance = 2 * time.Second
	// silenceTolerance is how long a site may take to notice that another is silent.
	silenceTolerance = 8 * time.Second
	// backupsPerAudit bounds the backups that one audit reads, the newest first.
	backupsPerAudit = 24
	backupNBD       = "127.0.0.1:10810"
)

// Audit reads every copy, snapshot and new backup that can be read now, and checks each site that says OK.
func (c *Checker) Audit() {
	server := c.world.Operator.Start("backup", "serve", world.RepositoryFile, "--nbd", backupNBD)
	defer server.Stop()
	hasBackups := server.AwaitReady() == nil
	for _, s := range c.world.Sites {
		st, err := c.status(s)
		if err != nil {
			continue
		}
		for _, row := range st.Directories {
			for _, im := range c.imagesIn(row.Directory) {
				if len(st.Causes) == 0 {
					c.auditReplicaAge(st, row, im)
				}
				if len(st.Causes) == 0 && hasBackups {
					c.auditBackupAge(st, row, im)
				}
				c.auditCopies(s, im)
			}
		}
		if hasBackups {
			c.auditBackups(s)
		}
	}
}

func (c *Checker) auditCopies(s *world.Site, im *image) {
	served := false
	for _, node := range s.Nodes {
		if !node.Up() {
			continue
		}
		if content, err := read(node, world.NBD, im.name); err == nil {
			served = true
			c.demandKnown(im, content, "the copy at "+node.Name)
		}
	}
	if !served {
		return
	}
	snapshots, _ := query[[]api.Snapshot](s, "snap", "list", im.name) // a later audit reads them
	for _, snapshot := range snapshots {
		if content, err := readAt(s, snapshot.Name); err == nil {
			of := im
			if im.origin != nil && im.origin.Had(content, model.Span{}) {
				of = im.origin
			}
			c.demandMoment(of, content, c.spanOf(of, snapshot.Snapshot), wrongMoment, snapshot.Name+" at "+s.Name)
		}
	}
}

// ageOf returns for how long a copy with this content had lacked a change when a site was asked for its status.
func (st status) ageOf(im *image, content model.Content) time.Duration {
	if first := im.FirstMissed(content, im.directory.forced); !first.IsZero() {
		return st.asked.Sub(first).Round(time.Millisecond)
	}
	return 0
}

// auditReplicaAge checks what a site says of its own replica or, at a primary, of those at other sites.
func (c *Checker) auditReplicaAge(st status, row overview.Row, im *image) {
	demand := func(at *world.Site, lag float64) {
		content, err := readAt(at, im.name)
		if err != nil {
			return
		}
		c.demandKnown(im, content, "the copy at "+at.Name)
		// While there is a fault, a site may have no way to learn of another primary.
		mayNotKnow := im.directory.contested && !c.world.HealthySince(st.asked.Add(-settleTime))
		if age := st.ageOf(im, content); age > seconds(lag)+silenceTolerance && !mayNotKnow {
			c.fail(staleReplica, "%s says OK and a lag of %.0fs, but %s at %s lacks the writes of %s",
				st.site.Name, lag, im.name, at.Name, age)
		}
	}
	if row.Role != events.Master {
		demand(st.site, row.Lag.Seconds)
		return
	}
	for _, r := range row.Replicas {
		if at := c.world.Site(r.Site); at != nil && !r.SameSite {
			demand(at, max(r.Seconds, r.SilentFor))
		}
	}
}

func (c *Checker) auditBackupAge(st status, row overview.Row, im *image) {
	demand := func(id string, stated float64) {
		content, err := c.readBackup(im, id)
		if err != nil || im.directory.contested { // auditBackups reports one that cannot be read
			return
		}
		if age := st.ageOf(im, content); age > seconds(stated)+silenceTolerance {
			c.fail(staleBackup, "%s says OK and that backup %s is %.0fs old, but it lacks the writes to %s of %s",
				st.site.Name, id, stated, im.name, age)
		}
	}
	for _, b := range row.Backups {
		if b.ID != "" {
			demand(b.ID, b.AgeSeconds)
		}
		if b.Continuous != nil && b.Continuous.ID != "" {
			demand(b.Continuous.ID, b.Continuous.AgeSeconds+row.Lag.Seconds)
		}
	}
}

func (c *Checker) readBackup(im *image, id string) (model.Content, error) {
	content, err := read(c.world.Operator, backupNBD, im.name+"@"+id)
	if err == nil {
		c.demandKnown(im, content, "backup "+id)
	}
	return content, err
}

func (c *Checker) auditBackups(s *world.Site) {
	list := func() []api.Backup {
		all, _ := query[[]api.Backup](s, "backup", "list", "--moments", "--repo", world.Repository) // a later audit reads them
		return slices.DeleteFunc(all, func(b api.Backup) bool { return b.State != "complete" || c.readBackups[b.ID] })
	}
	backups := list()
	for _, b := range backups[max(0, len(backups)-backupsPerAudit):] {
		for _, im := range c.imagesIn(b.Directory) {
			_, err := c.readBackup(im, b.ID)
			listed := slices.ContainsFunc(b.Images, func(i api.BackupImage) bool { return slices.Contains(i.Names, path.Base(im.name)) })
			// The backup may have expired meanwhile.
			if err != nil && listed && slices.ContainsFunc(list(), func(now api.Backup) bool { return now.ID == b.ID }) {
				c.fail(staleBackup, "backup %s is listed as complete, but %s cannot be read: %v", b.ID, im.name, err)
			}
		}
		c.readBackups[b.ID] = true
	}
}

// AwaitCopy waits until a site serves an image with every write that is acknowledged now.
func (c *Checker) AwaitCopy(s *world.Site, name string) error {
	since := c.world.Now()
	return Await(StepTimeout, func() error { return c.hasCopy(s, c.image(name), since) })
}

func (c *Checker) hasCopy(s *world.Site, im *image, since time.Time) error {
	content, err := readAt(s, im.name)
	if err != nil {
		return fmt.Errorf("%s cannot be read at %s: %w", im.name, s.Name, err)
	}
	c.demandKnown(im, content, "the copy at "+s.Name)
	if !im.Had(content, model.Span{From: since}) {
		return fmt.Errorf("%s at %s has %s, but must have %s", im.name, s.Name, content, describe(im.Current()))
	}
	return nil
}
