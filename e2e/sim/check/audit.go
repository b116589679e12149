package check

import (
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"tidemark/e2e/sim/model"
	"tidemark/e2e/sim/world"
	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

const (
	// tolerance is by how much a stated time may be off, because of rounding and of messages on their way.
	tolerance = 2 * time.Second
	// silenceTolerance is how long a site may take to notice that another is silent.
	silenceTolerance = 8 * time.Second
	// takeOverTolerance is for how long a former owner of a replica may serve old data once it reaches the others again.
	takeOverTolerance = 5 * time.Second
	// backupsPerAudit bounds the backups of a list that one audit reads, the newest first.
	backupsPerAudit = 24
	backupNBD       = "127.0.0.1:10810"
)

// Audit reads every copy, snapshot and new backup that can be read now, and checks each site that says OK.
func (c *Checker) Audit() {
	server := c.world.Operator.Start("backup", "serve", world.RepositoryFile, "--nbd", backupNBD)
	defer server.Stop()
	hasBackups := c.available(server.AwaitReady(), staleBackup, "the repository")
	var answering *world.Site
	for _, s := range c.world.Sites {
		st, err := c.status(s)
		if err != nil {
			continue
		}
		c.auditFaults(st)
		c.auditCauses(st)
		for _, row := range st.Directories {
			c.auditExpiry(st, row)
			c.auditTrim(s, row)
			if len(st.Causes) == 0 {
				c.auditSchedules(st, row)
			}
			for _, im := range c.imagesIn(row.Directory) {
				if len(st.Causes) == 0 && row.Transition == "" { // which status notes as not protected
					c.auditReplicaAge(st, row, im, staleReplica)
				} else if c.canCheckAge(row, im) {
					c.auditReplicaAge(st, row, im, tooYoung)
				}
				if len(st.Causes) == 0 && hasBackups {
					c.auditBackupAge(st, row, im)
				}
				c.auditCopies(s, im)
			}
		}
		c.auditMachines(st)
		c.auditSides(st)
		c.auditTable(st)
		answering = s
	}
	if hasBackups && answering != nil {
		c.auditRepository(answering)
	}
}

// available reports whether err is nil. Only a fault excuses an error.
func (c *Checker) available(err error, rule, what string) bool {
	if err != nil && c.calmSince(c.world.Now()) {
		c.fail(rule, "%s cannot be read: %v", what, err)
	}
	return err == nil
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
			if other, err := readPartner(im, node, world.NBD, ""); err == nil && !im.directory.contested {
				c.demandNotOlder(im.partner, other, im, content, "the copy at "+node.Name)
			}
		}
	}
	if !served {
		return
	}
	snapshots, _ := query[[]api.Snapshot](s, "snap", "list", im.name) // a later audit reads them
	for _, snapshot := range snapshots {
		content, err := readAt(s, snapshot.Name)
		if !errors.As(err, new(*nbdclient.RefusedError)) && c.available(err, unknownState, snapshot.Name) { // it may have expired
			of := im.takenFrom(content, c.around(snapshot.Created.Time()))
			c.demandMoment(of, content, c.momentOf(of, snapshot.Snapshot), wrongMoment, snapshot.Name+" at "+s.Name)
			c.demandMoment(of, content, c.around(snapshot.Created.Time()), wrongMoment, "by its listed time, "+snapshot.Name+" at "+s.Name)
			if snapshot.Group && of == im {
				c.demandOneMoment(im, content, s.RunningNodes(), world.NBD, "@"+snapshot.Snapshot)
			}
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
func (c *Checker) auditReplicaAge(st status, row overview.Row, im *image, rule string) {
	demand := func(at *world.Site, lag float64) {
		content, err := readAt(at, im.name)
		if err != nil && len(at.Nodes) == 1 && strings.Contains(err.Error(), "no such export") && c.calmSince(st.asked) {
			content = model.Absent()
		} else if err != nil {
			return
		}
		c.demandKnown(im, content, "the copy at "+at.Name)
		// While there is a fault, a site may have no way to learn of another primary.
		mayNotKnow := im.directory.contested && !c.calmSince(st.asked)
		age := st.ageOf(im, content)
		nodes := at.RunningNodes()
		for _, node := range nodes {
			if age > seconds(lag)+silenceTolerance && len(nodes) > 1 && c.mayServeOldData(nodes[0], st.asked) {
				if other, err := read(node, world.NBD, im.name); err == nil {
					age = min(age, st.ageOf(im, other))
				}
			}
		}
		if age > seconds(lag)+silenceTolerance && !mayNotKnow && !c.followsRemainingSide(im, content) {
			c.fail(rule, "%s states a lag of %.0fs, but %s at %s lacks the writes of %s", st.site.Name, lag, im.name, at.Name, age)
		}
	}
	if row.Role != events.Master {
		demand(st.site, row.Lag.Seconds)
		return
	}
	for _, r := range row.Replicas {
		if at := c.world.Site(r.Site); at != nil && !r.SameSite && (rule == staleReplica || r.CanTakeOver()) {
			demand(at, max(r.Seconds, r.SilentFor))
		}
	}
}

// followsRemainingSide reports whether a copy lacks only the writes of a history that an operator has removed. The model
// still counts those as the newest, until a guest opens the image again.
func (c *Checker) followsRemainingSide(im *image, content model.Content) bool {
	if !im.directory.sideRemoved {
		return false
	}
	primary := c.Primary(im.directory.name)
	hasPrimary, _ := isPrimary(primary, im.directory.name)
	atPrimary, err := readAt(primary, im.name)
	return hasPrimary && err == nil && atPrimary == content
}

// canCheckAge reports whether a site that does not say OK states the age of an image's replica, and the model knows the
// true one. It does not if the image has two histories, or if even the primary lacks a write.
func (c *Checker) canCheckAge(row overview.Row, im *image) bool {
	isOpenReplica := row.Ahead != nil && !row.Unpromotable && row.Ended == nil && len(row.Quarantined) == 0
	statesAge := (isOpenReplica || len(row.Replicas) > 0) && row.Transition == ""
	if !statesAge || im.directory.contested || c.world.ClocksMoved() {
		return false
	}
	since := c.world.Now()
	content, err := readAt(c.Primary(row.Directory), im.name)
	return err == nil && im.Had(content, model.Span{From: since})
}

// mayServeOldData reports whether a node of a cluster cannot keep its copy current, or may not have learned of a take-over.
func (c *Checker) mayServeOldData(node *world.Host, since time.Time) bool {
	return c.world.Hindered(node) || !c.world.UnchangedSince(since.Add(-takeOverTolerance))
}

func (c *Checker) auditBackupAge(st status, row overview.Row, im *image) {
	demand := func(id string, stated float64) {
		content, err := c.readBackup(im, id)
		mayBeOfAnotherHistory := im.directory.contestedSince(st.asked.Add(-seconds(stated)))
		if err != nil || mayBeOfAnotherHistory { // auditBackups reports one that cannot be read
			return
		}
		hidden := c.hiddenBySlowClock(st, row.Node, im.directory, seconds(stated))
		if age := st.ageOf(im, content); age > seconds(stated)+hidden+silenceTolerance {
			c.fail(staleBackup, "%s says OK and that backup %s is %.0fs old, but it lacks the writes to %s of %s",
				st.site.Name, id, stated, im.name, age)
		}
	}
	for _, b := range row.Backups {
		if b.ID != "" && (!b.AgeUnknown || !c.world.ClocksMoved()) {
			demand(b.ID, b.AgeSeconds)
		}
		if b.Continuous == nil || b.Continuous.ID == "" {
			continue
		}
		if age := b.Continuous.AgeSeconds; !c.wasEmpty(path.Dir(im.name), st.asked.Add(-seconds(age)-tolerance)) {
			demand(b.Continuous.ID, age)
		}
	}
}

// hiddenBySlowClock returns by how much a backup may be older than a node has stated. If the node has opened the directory
// since the backup was made, it has only its wall clock for that age, and cannot tell that the clock is slow.
func (c *Checker) hiddenBySlowClock(st status, name string, d *directory, stated time.Duration) time.Duration {
	node, found := lists.Find(st.site.Nodes, func(h *world.Host) bool { return h.Name == name })
	if !found || node.ClockOffset() >= 0 {
		return 0
	}
	slowBy := -node.ClockOffset()
	made := st.asked.Add(-stated - slowBy)
	if made.Before(c.world.Began()) { // no backup is that old, so the age does not rest on this clock
		return 0
	}
	if node.Started().After(made) || d.moved.After(made) {
		return slowBy
	}
	return 0
}

// wasEmpty reports whether a directory may have been without images since a time. There is then nothing to back up, and
// its last moment does not age.
func (c *Checker) wasEmpty(directory string, since time.Time) bool {
	return model.AbsentTogether(since, lists.Map(c.imagesIn(directory), func(im *image) *model.History { return im.History })...)
}

func (c *Checker) readBackup(im *image, id string) (model.Content, error) {
	content, err := read(c.world.Operator, backupNBD, im.name+"@"+id)
	if err == nil {
		c.demandKnown(im, content, "backup "+id)
	}
	return content, err
}

// auditRepository reads new backups, and the new moments of each directory that has backups.
func (c *Checker) auditRepository(s *world.Site) {
	directories := lists.Map(c.listBackups(s), func(b api.Backup) string { return b.Directory })
	slices.Sort(directories)
	c.auditBackups(s)
	for _, directory := range slices.Compact(directories) {
		c.auditBackups(s, directory, "--moments")
	}
}

func (c *Checker) listBackups(s *world.Site, args ...string) []api.Backup {
	all, err := query[[]api.Backup](s, append([]string{"backup", "list", "--repo", world.Repository}, args...)...)
	c.available(err, staleBackup, "the list of backups")
	return slices.DeleteFunc(all, func(b api.Backup) bool { return b.State != "complete" })
}

func (c *Checker) auditBackups(s *world.Site, args ...string) {
	list := func() []api.Backup {
		return slices.DeleteFunc(c.listBackups(s, args...), func(b api.Backup) bool { return c.readBackups[b.ID] })
	}
	backups := list()
	for _, b := range backups[max(0, len(backups)-backupsPerAudit):] {
		for _, im := range c.imagesIn(b.Directory) {
			content, err := c.readBackup(im, b.ID)
			if err == nil {
				c.demandMoment(im, content, c.around(b.Time.Time()), wrongMoment, "by its listed time, "+im.name+" in backup "+b.ID)
				c.demandOneMoment(im, content, []*world.Host{c.world.Operator}, backupNBD, "@"+b.ID)
			}
			listed := slices.ContainsFunc(b.Images, func(i api.BackupImage) bool { return slices.Contains(i.Names, path.Base(im.name)) })
			// A list has no images for a moment, so only the error tells whether it should have this one.
			refused := err != nil && (listed || c.world.ObjectsLost() && !strings.Contains(err.Error(), "has no image"))
			// The backup may have expired meanwhile.
			if refused && slices.ContainsFunc(list(), func(now api.Backup) bool { return now.ID == b.ID && !c.afterGap(now) }) {
				c.fail(staleBackup, "backup %s is listed as complete, but %s cannot be read: %v", b.ID, im.name, err)
			}
		}
		c.readBackups[b.ID] = true
	}
}

// afterGap reports whether a moment is listed as damaged, and a lost object explains that.
func (c *Checker) afterGap(b api.Backup) bool {
	return c.world.ObjectsLost() && b.Damage != "" && b.Base != "" && b.Base != b.ID
}

// expectLatest demands that a restore of the latest backups fails, rather than stop before a moment that a loss has cut off.
func (c *Checker) expectLatest(cmd *command) func() {
	if !c.world.ObjectsLost() || !cmd.is("backup restore") || cmd.flag("--at") != "latest" || cmd.has("--skip-damaged") {
		return nil
	}
	var all []api.Backup
	for _, im := range c.imagesIn(cmd.word(2)) {
		// A list that fails proves nothing, and auditRepository reports it.
		moments, _ := query[[]api.Backup](cmd.site, "backup", "list", "--repo", world.Repository, im.directory.name, "--moments")
		all = append(all, moments...)
	}
	return func() {
		for _, chosen := range all {
			if cmd.Code != 0 || !strings.Contains(cmd.Stdout.String(), " "+chosen.ID+" ") {
				continue
			}
			if later, found := lists.Find(all, func(b api.Backup) bool { return c.follows(b, chosen) }); found {
				c.fail(notDone, "%s exits with 0 and takes %s, although %s is later", cmd, chosen.ID, later.ID)
			}
		}
	}
}

// follows reports whether a moment is certainly later than a backup, in the same history.
func (c *Checker) follows(b, old api.Backup) bool {
	if b.Base == "" || b.State != "complete" || b.Directory != old.Directory || b.Position.Tag() != old.Position.Tag() || b.Position <= old.Position {
		return false
	}
	ordered := !c.world.ClocksMoved() && !c.directory(b.Directory).contestedSince(old.Time.Time().Add(-tolerance))
	return b.Base == old.Base || (b.Time > old.Time && ordered)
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
