//go:build medium || long

package backup_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

func wantDamagedBackups(s *harness.Site, want int) {
	s.T.Helper()
	all := harness.Query[[]api.Backup](s, harness.InVault("list")...)
	for _, b := range all {
		if b.Damage != "" {
			want--
		}
	}
	if want != 0 {
		s.T.Fatalf("%+v", all)
	}
}

func TestDamagedBackupIsSalvagedAndHealed(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	v := harness.NewVault(t)
	s := harness.StartSite(t, "east", v.Flag())
	s.Must(harness.InVault("init", "--chunk-size", "64KiB")...)
	s.CreateImage("vms/db/a", "256KiB")
	s.CreateImage("vms/db/swap", "1MiB")
	s.Must("image", "feature", "enable", "vms/db/swap", "local")
	want := s.WriteNoise(seeded.Rand(t), "vms/db/a", 0, 256<<10)
	b := s.BackUpToVault("vms/db")
	s.Refused(2, "usage", harness.InVault("create", "vms/db@"+b.Snapshot, "--freeze", "--wait")...)
	if r := s.Run(harness.InVault("create", "vms/db", "--freeze", "--wait")...); r.Code != 0 || !harness.Contains(r.Stderr, "swap (local)") {
		t.Errorf("%s", r)
	}
	for scope, has := range map[string]bool{"vms": true, "vms/...": true, "vms/db": true, "vm": false, "vms/d/...": false} {
		if table := s.Must(harness.InVault("list", scope)...); harness.Contains(table, "east  frozen; omits swap (local)") != has {
			t.Errorf("%s: %s", scope, table)
		}
	}

	// Without its folder for temporary files the repository accepts nothing, even from root.
	blocked := filepath.Join(v.Folder, "tmp")
	if err := errors.Join(os.Truncate(v.Chunks()[0], 1000), os.Remove(blocked), os.WriteFile(blocked, nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	if r := s.Run(harness.InVault("restore", b.ID, "vms/new", "--wait")...); r.Code != 1 || !harness.Contains(r.Stderr, "--salvage") || !harness.Contains(r.Stderr, "swap (local)") {
		t.Errorf("%s", r)
	}
	s.Terminate()
	s.Start()
	wantDamagedBackups(s, 2)
	var job api.Job
	r := s.Run(harness.InVault("restore", b.ID, "vms/new", "--salvage", "-o", "json")...)
	if err := json.Unmarshal([]byte(r.Stdout), &job); err != nil || r.Code != 1 || len(job.Backup.Lost) != 1 {
		t.Fatalf("%s", r)
	}
	lost := job.Backup.Lost[0]
	clear(want[lost.Offset:][:lost.Length])
	if !bytes.Equal(s.ReadAll("vms/new/a"), want) || lost.Length != 64<<10 || len(s.Lifecycle("backup_damaged")) != 1 {
		t.Errorf("the image differs outside %+v, or the events are %q", lost, s.Lifecycle("backup_damaged"))
	}
	if err := os.Remove(blocked); err != nil {
		t.Fatal(err)
	}
	s.BackUpToVault("vms/db")
	wantDamagedBackups(s, 0)
	s.Must(harness.InVault("restore", b.ID, "vms/whole", "--salvage")...)
}

func TestPreviousReleaseUsesARepositoryWithFindings(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	v := harness.NewVault(t)
	s, old := harness.StartSite(t, "east", v.Flag()), harness.NewSite(t, "west", v.Flag())
	old.Binary = harness.PreviousProgram(t)
	old.Start()
	s.Must(harness.InVault("init")...)
	s.CreateImage("vms/db/a", "64KiB")
	want := s.WriteNoise(seeded.Rand(t), "vms/db/a", 0, 64<<10)
	b := harness.Query[api.Backup](s, harness.InVault("create", "vms/db", "--freeze", "--wait")...)
	old.Must(harness.InVault("restore", b.ID, "vms/db", "--wait")...)
	if err := os.Truncate(v.Chunks()[0], 1000); err != nil {
		t.Fatal(err)
	}
	s.Run(harness.InVault("restore", b.ID, "vms/new", "--wait")...)
	wantDamagedBackups(s, 1)

	next := old.BackUpToVault("vms/db")
	old.Must(harness.InVault("verify")...)
	old.Must(harness.InVault("remove", b.ID)...)
	old.Binary = harness.Program // for its commands
	old.Must(harness.InVault("list", "vms", "--all")...)
	wantDamagedBackups(s, 0)
	s.Must(harness.InVault("restore", next.ID, "vms/new", "--wait")...)
	if !bytes.Equal(s.ReadAll("vms/new/a"), want) {
		t.Error("the restored image differs")
	}
}
