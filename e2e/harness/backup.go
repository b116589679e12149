package harness

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"tidemark/internal/proto/api"
)

const shipInterval = 5 * time.Second

// Vault is a backup repository in a folder. Sites know it by that name.
type Vault struct {
	T            *testing.T
	Folder, File string
}

// LeapDay makes a schedule so rare that only commands run it.
const LeapDay = "--cron=0 0 29 2 *"

func RestoreLatest(args ...string) []string {
	return InVault(append([]string{"restore", "--at", "latest"}, args...)...)
}

// ServeBackups starts `backup serve`. Of the result, only the process and the exports can be used.
func ServeBackups(t *testing.T, file string, flags ...string) *Site {
	dir := ShortDir(t)
	s := &Site{T: t, Name: "backups", Socket: filepath.Join(dir, "nbd")}
	s.Process = StartProcess(t, s.Name, filepath.Join(dir, "log"), append([]string{Program, "backup", "serve", file, "--nbd", "unix:" + s.Socket}, flags...)...)
	s.AwaitReady(t)
	return s
}

func (s *Site) ShipContinuously(scope string) {
	s.T.Helper()
	s.Must("schedule", "create", scope, "c", LeapDay, "--backup=vault", "--continuous", shipInterval.String())
}

// Continuous returns the state of a directory's continuous backup, or zero.
func (s *Site) Continuous(dir string) (none api.ContinuousBackup) {
	info, _ := Try[struct{ Holder api.Status }](s, "dir", "info", dir)
	for _, b := range info.Holder.Backups {
		if b.Continuous != nil {
			return *b.Continuous
		}
	}
	return none
}

// AwaitShipped returns the ID of a moment that has all changes of a directory.
func (s *Site) AwaitShipped(dir string) string {
	s.T.Helper()
	var c api.ContinuousBackup
	AwaitEvery(s.T, shipInterval/10, WaitTimeout, s.Name+" has shipped "+dir, func() error {
		c = s.Continuous(dir)
		return Unless(c.ID != "" && c.AgeSeconds == 0, "%+v", c)
	})
	return c.ID
}

// DemandMoment restores a backup, and compares its image "disk".
func (s *Site) DemandMoment(id string, want []byte) {
	s.T.Helper()
	s.Must(InVault("restore", id, "restored/"+id, "--wait")...)
	if !bytes.Equal(s.ReadAll("restored/"+id+"/disk"), want) {
		s.T.Errorf("%s differs at %s", id, s.Name)
	}
}

func NewVault(t *testing.T) Vault {
	v := Vault{t, filepath.Join(t.TempDir(), "my backups"), filepath.Join(t.TempDir(), "vault.yaml")}
	v.Configure("password: open sesame")
	return v
}

func (v Vault) Configure(lines string) {
	if err := os.WriteFile(v.File, []byte("url: file://"+v.Folder+"\n"+lines+"\n"), 0o600); err != nil {
		v.T.Fatal(err)
	}
}

func (v Vault) Flag() string { return "--backup-repo=vault=" + v.File }

// AddTo puts the repository's file where a running site finds it.
func (v Vault) AddTo(s *Site) {
	folder := Query[[]api.ReposLoaded](s, "backup", "reload")[0].Folder
	if err := os.Mkdir(folder, 0o700); err != nil {
		v.T.Fatal(err)
	}
	if err := os.Symlink(v.File, filepath.Join(folder, "vault.yaml")); err != nil {
		v.T.Fatal(err)
	}
}

func (v Vault) Chunks() []string {
	all, _ := filepath.Glob(filepath.Join(v.Folder, "chunks", "*", "*")) // the pattern is valid
	return all
}

// InVault returns the arguments of a backup command.
func InVault(args ...string) []string {
	return slices.Concat([]string{"backup"}, args, []string{"--repo", "vault"})
}

func (s *Site) BackUpToVault(dir string) api.Backup {
	s.T.Helper()
	return Query[api.Backup](s, InVault("create", dir, "--wait")...)
}

// AwaitBackupsOf waits until the vault has backups of exactly these snapshots, and returns them.
func (s *Site) AwaitBackupsOf(t *testing.T, snapshots ...string) (all []api.Backup) {
	t.Helper()
	Await(t, WaitTimeout, "the backups are made and removed", func() (err error) {
		all, err = Try[[]api.Backup](s, InVault("list")...)
		return Unless(slices.EqualFunc(all, snapshots, func(b api.Backup, name string) bool { return b.Snapshot == name }), "%+v, %v; want %q", all, err, snapshots)
	})
	return all
}

// AwaitRetained waits until the retained points of a directory are as wanted.
func (s *Site) AwaitRetained(dir, what string, ok func([]api.RetainedPoint) bool) (points []api.RetainedPoint) {
	s.T.Helper()
	Await(s.T, WaitTimeout, what, func() (err error) {
		if points, err = Try[[]api.RetainedPoint](s, "mirror", "retained", dir); err != nil {
			return err
		}
		return Unless(ok(points), "%+v", points)
	})
	return points
}

// Retain lets a site follow a directory, and waits for the first point of a retention.
func (s *Site) Retain(primary *Site, dir, age string) {
	s.T.Helper()
	s.Must("mirror", "add", dir)
	AwaitLevel(s.T, primary, s, dir)
	s.Must("mirror", "set", dir, "--retain", age)
	s.AwaitRetained(dir, "the first point", HasVault(1))
}

func HasVault(number uint32) func([]api.RetainedPoint) bool {
	return func(points []api.RetainedPoint) bool {
		return slices.ContainsFunc(points, func(p api.RetainedPoint) bool { return p.Number == number })
	}
}

func ExactlyNow() string { return time.Now().UTC().Format(time.RFC3339Nano) }

// RunAndAwaitBackup runs the schedule s of a directory, and returns its backup once the job has ended.
func (s *Site) RunAndAwaitBackup(dir string) (made api.Backup) {
	s.T.Helper()
	began := time.Now()
	snapshot := Query[api.ScheduleResult](s, "schedule", "run", dir, "s").Snapshot
	Await(s.T, WaitTimeout, "the schedule backs up "+snapshot, func() error {
		job, err := Try[api.Job](s, "job", "info", dir)
		if job.Backup != nil {
			made = *job.Backup
		}
		return Unless(job.Ending != "" && made.State == "complete" && made.Snapshot == snapshot && made.Time.Time().After(began), "%+v, %v", job, err)
	})
	return made
}
