//go:build long

package e2e_test

import (
	"os"
	"testing"

	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
)

// No schedule uses the repository.
func TestConditionOfADamagedBackup(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	v := newVault(t)
	s := startSite(t, "east", v.flag())
	o := observe(t, s)
	s.must(inVault("init")...)
	s.createImage("vms/a/disk", "1MiB")
	s.put("vms/a/disk", 0, incompressible(4096))
	loseChunk := func() {
		if err := os.Remove(v.chunks()[0]); err != nil {
			t.Fatal(err)
		}
	}
	first := s.backUpToVault("vms/a")
	loseChunk()
	s.run(inVault("verify")...)
	o.expect(condition.BackupDamaged, "repository vault")
	s.terminate()
	s.start()
	o.expect(condition.BackupDamaged, "repository vault")
	if got := o.events(condition.BackupDamaged, "repository vault"); len(got) != 1 {
		t.Errorf("after a restart: %q", got)
	}
	var second api.Backup
	o.remedy(condition.BackupDamaged, "repository vault", looking("backup verify", "make a new backup", func() { second = s.backUpToVault("vms/a") }))

	loseChunk()
	s.run(inVault("restore", second.ID, "vms/b", "--wait")...)
	o.expect(condition.BackupDamaged, "repository vault")
	s.must(inVault("remove", first.ID, second.ID)...)
	o.expectEnded(condition.BackupDamaged, "repository vault")
}

func TestConditionOfAnOmittedLocalImage(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s := startSite(t, "east", newVault(t).flag())
	o := observe(t, s)
	s.must(inVault("init")...)
	s.createWritten("vms/a/disk")
	s.createWritten("vms/a/swap")
	s.mustUnused("image", "feature", "enable", "vms/a/swap", "local")
	s.must("schedule", "create", "vms/a", "s", leapDay, "--backup=vault")
	s.runAndAwaitBackup("vms/a")
	o.expect(condition.BackupOmitsLocal, "vms/a")
	if listed := s.run("schedule", "list"); !contains(listed.String(), "omit local images: swap") {
		t.Error(listed)
	}
	o.remedy(condition.BackupOmitsLocal, "vms/a", byHand("disable their feature local", func() {
		s.must("image", "feature", "disable", "vms/a/swap", "local")
		s.runAndAwaitBackup("vms/a")
	}))
}

func TestConditionOfAnOmittedQuarantinedImage(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s := startSite(t, "east", newVault(t).flag())
	o := observe(t, s)
	s.must(inVault("init")...)
	s.createWritten("vms/a/disk")
	s.createImage("vms/a/huge", "1TiB")
	s.must("schedule", "create", "vms/a", "s", leapDay, "--backup=vault")
	lift := s.limitFileSize(64 << 20)
	guest := s.dial("vms/a/huge")
	_ = guest.WriteAt(t.Context(), incompressible(4096), 900<<30, true) // the quarantine may come before the answer
	hangUp(guest)
	o.expect(condition.ImageQuarantined, "vms/a")
	lift()
	s.runAndAwaitBackup("vms/a")
	o.expect(condition.BackupIncomplete, "vms/a")
	o.remedy(condition.BackupIncomplete, "vms/a", byHand("end any quarantine", func() {
		s.mustUnused("image", "remove", "vms/a/huge")
		s.runAndAwaitBackup("vms/a")
	}))
}

func TestConditionOfALaggingContinuousBackup(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	v := newVault(t)
	s := startSite(t, "east", v.flag(), "--journal-max-bytes=128MiB")
	o := observe(t, s)
	s.must(inVault("init")...)
	s.createImage("vms/a/disk", "4MiB")
	s.shipContinuously("vms/a")
	s.awaitShipped("vms/a")
	move := func(from, to string) {
		if err := os.Rename(from, to); err != nil {
			t.Fatal(err)
		}
	}
	move(v.folder, v.folder+".away")
	data := incompressible(4 << 20)
	for range 48 { // more than the journal holds
		s.put("vms/a/disk", 0, data)
	}
	o.expect(condition.BackupLagging, "vms/a")
	if metrics, err := httpText(s.http, "/metrics"); !contains(metrics, "tidemark_continuous_backup_age_seconds{") {
		t.Error("the age is no metric", err)
	}
	o.remedy(condition.BackupLagging, "vms/a", looking("schedule list", "remove the cause", func() { move(v.folder+".away", v.folder) }))
	s.demandMoment(s.awaitShipped("vms/a"), data)
}
