package e2e_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/proto/api"
)

func (s *site) wantDamagedBackups(want int) {
	s.t.Helper()
	all := query[[]api.Backup](s, inVault("list")...)
	for _, b := range all {
		if b.Damage != "" {
			want--
		}
	}
	if want != 0 {
		s.t.Fatalf("%+v", all)
	}
}

func TestDamagedBackupIsSalvagedAndHealed(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	v := newVault(t)
	s := startSite(t, "east", v.flag())
	s.must(inVault("init", "--chunk-size", "64KiB")...)
	s.createImage("vms/db/a", "256KiB")
	s.createImage("vms/db/swap", "1MiB")
	s.must("image", "feature", "enable", "vms/db/swap", "local")
	want := s.writeNoise(seeded.Rand(t), "vms/db/a", 0, 256<<10)
	b := s.backUpToVault("vms/db")
	s.refused(2, "usage", inVault("create", "vms/db@"+b.Snapshot, "--freeze", "--wait")...)
	if r := s.run(inVault("create", "vms/db", "--freeze", "--wait")...); r.code != 0 || !contains(r.stderr, "swap (local)") {
		t.Errorf("%s", r)
	}
	for scope, has := range map[string]bool{"vms": true, "vms/...": true, "vms/db": true, "vm": false, "vms/d/...": false} {
		if table := s.must(inVault("list", scope)...); contains(table, "east  frozen; omits swap (local)") != has {
			t.Errorf("%s: %s", scope, table)
		}
	}

	// Without its folder for temporary files the repository accepts nothing, even from root.
	blocked := filepath.Join(v.folder, "tmp")
	if err := errors.Join(os.Truncate(v.chunks()[0], 1000), os.Remove(blocked), os.WriteFile(blocked, nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	if r := s.run(inVault("restore", b.ID, "vms/new", "--wait")...); r.code != 1 || !contains(r.stderr, "--salvage") || !contains(r.stderr, "swap (local)") {
		t.Errorf("%s", r)
	}
	s.terminate()
	s.start()
	s.wantDamagedBackups(2)
	var job api.Job
	r := s.run(inVault("restore", b.ID, "vms/new", "--salvage", "-o", "json")...)
	if err := json.Unmarshal([]byte(r.stdout), &job); err != nil || r.code != 1 || len(job.Backup.Lost) != 1 {
		t.Fatalf("%s", r)
	}
	lost := job.Backup.Lost[0]
	clear(want[lost.Offset:][:lost.Length])
	if !bytes.Equal(s.readAll("vms/new/a"), want) || lost.Length != 64<<10 || len(s.lifecycle("backup_damaged")) != 1 {
		t.Errorf("the image differs outside %+v, or the events are %q", lost, s.lifecycle("backup_damaged"))
	}
	if err := os.Remove(blocked); err != nil {
		t.Fatal(err)
	}
	s.backUpToVault("vms/db")
	s.wantDamagedBackups(0)
	s.must(inVault("restore", b.ID, "vms/whole", "--salvage")...)
}

func TestThirdReleaseUsesARepositoryWithFindings(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	v := newVault(t)
	s, old := startSite(t, "east", v.flag()), newSite(t, "west", v.flag())
	old.binary = thirdRelease.program(t)
	old.start()
	s.must(inVault("init")...)
	s.createImage("vms/db/a", "64KiB")
	want := s.writeNoise(seeded.Rand(t), "vms/db/a", 0, 64<<10)
	b := query[api.Backup](s, inVault("create", "vms/db", "--freeze", "--wait")...)
	old.must(inVault("restore", b.ID, "vms/db", "--wait")...)
	if err := os.Truncate(v.chunks()[0], 1000); err != nil {
		t.Fatal(err)
	}
	s.run(inVault("restore", b.ID, "vms/new", "--wait")...)
	s.wantDamagedBackups(1)

	next := old.backUpToVault("vms/db")
	old.must(inVault("verify")...)
	old.must(inVault("remove", b.ID)...)
	old.binary = tidemark // for its commands
	old.must(inVault("list", "vms", "--all")...)
	old.refused(5, "busy", inVault("restore", next.ID, "vms/new", "--salvage")...)
	s.wantDamagedBackups(0)
	s.must(inVault("restore", next.ID, "vms/new", "--wait")...)
	if !bytes.Equal(s.readAll("vms/new/a"), want) {
		t.Error("the restored image differs")
	}
}
