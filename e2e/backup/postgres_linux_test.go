//go:build medium || long

package backup_test

import (
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/harness/versitygw"
)

// database is PostgreSQL on a unix socket, with its tables and its log on two images. Only a moment that is consistent
// across both recovers.
type database struct {
	*harness.DeviceHost
	programs, home string
	owner          syscall.Credential
}

// mountDatabase mounts the images of vms/db, which it formats first if they are new.
func mountDatabase(t *testing.T, s *harness.Site, programs string, format bool) *database {
	g := harness.StartGateway(t, []string{s.URL()})
	d := &database{DeviceHost: harness.NewDeviceHost(t), programs: programs}
	d.home = filepath.Dir(d.State)
	account, err := user.Lookup("postgres")
	d.Must(err)
	uid, err := strconv.Atoi(account.Uid)
	d.Must(err)
	d.owner = syscall.Credential{Uid: uint32(uid), Gid: uint32(uid)}
	for _, image := range []string{"tables", "log"} {
		path := d.Attach(g, "vms/db/"+image)
		if format {
			harness.RunTool(t, "", "mkfs.ext4", "-q", path)
		}
		d.Must(os.Chown(d.Mount(path, "ext4"), uid, uid))
	}
	d.Must(os.Chmod(d.home, 0o755))
	return d
}

func (d *database) data() string { return filepath.Join(d.Mounts[0], "data") }
func (d *database) wal() string  { return filepath.Join(d.Mounts[1], "wal") }

func (d *database) command(program string, args ...string) *exec.Cmd {
	cmd := exec.Command(filepath.Join(d.programs, program), args...)
	cmd.Dir, cmd.Env = d.home, []string{"PGHOST=" + d.Mounts[0], "PGDATA=" + d.data(), "PGDATABASE=postgres"}
	cmd.SysProcAttr = harness.ChildAttributes()
	cmd.SysProcAttr.Credential, cmd.SysProcAttr.Pdeathsig = &d.owner, syscall.SIGQUIT
	return cmd
}

func (d *database) do(program string, args ...string) string {
	d.T.Helper()
	out, err := d.command(program, args...).CombinedOutput()
	if err != nil {
		d.T.Fatalf("%s: %v\n%s", program, err, out)
	}
	return strings.TrimSpace(string(out))
}

// begin starts a program. SIGQUIT makes a server end its children too, which would keep the disks busy.
func (d *database) begin(program string, args ...string) *exec.Cmd {
	cmd := d.command(program, args...)
	d.Must(cmd.Start())
	d.T.Cleanup(func() { _ = cmd.Process.Signal(syscall.SIGQUIT) }) // it may have ended
	return cmd
}

func (d *database) start() *exec.Cmd {
	server := d.begin("postgres", "-h", "", "-k", d.Mounts[0], "-c", "shared_buffers=1MB", "-c", "dynamic_shared_memory_type=mmap")
	harness.AwaitEvery(d.T, time.Second, harness.WaitTimeout, "PostgreSQL is ready", func() error { return d.command("pg_isready").Run() })
	return server
}

func (d *database) transactions() int {
	n, err := strconv.Atoi(d.do("psql", "-XAtc", "select count(*) from pgbench_history"))
	d.Must(err)
	return n
}

func TestPostgreSQLSurvivesItsSite(t *testing.T) {
	tier.Long(t)
	installed, _ := filepath.Glob("/usr/lib/postgresql/*/bin/pg_amcheck") // the pattern is valid
	if len(installed) == 0 || !versitygw.Available() {
		t.Skip("SKIPPED: it needs PostgreSQL and versitygw: run .ci/run s3")
	}
	v := harness.NewVault(t)
	moveToBucket(v)
	east := harness.StartSite(t, "east", v.Flag())
	east.Must(harness.InVault("init")...)
	east.CreateImage("vms/db/tables", "256MiB")
	east.CreateImage("vms/db/log", "256MiB")
	east.ShipContinuously("vms/db")
	d := mountDatabase(t, east, filepath.Dir(installed[0]), true)
	d.do("initdb", "--data-checksums", "--no-sync", "--wal-segsize=1", "--waldir", d.wal())
	harness.RunTool(t, "", "sync", "-f", d.data(), d.wal())
	d.start()
	d.do("pgbench", "--initialize")
	d.begin("pgbench", "--client=2", "--rate=100", "--time=600", "--no-vacuum")
	var committed int
	harness.AwaitEvery(t, time.Second, harness.WaitTimeout, "the clients write", func() error {
		committed = d.transactions()
		return harness.Unless(committed > 200, "%d transactions", committed)
	})
	counted := time.Now()
	harness.AwaitEvery(t, time.Second, harness.WaitTimeout, "the status promises those", func() error {
		elapsed := time.Since(counted).Seconds()
		c := east.Continuous("vms/db")
		return harness.Unless(c.ID != "" && c.AgeSeconds < elapsed, "%+v", c)
	})
	east.Kill()

	north := harness.StartSite(t, "north", v.Flag())
	north.Must(harness.RestoreLatest("vms", "--wait")...)
	mountDatabase(t, north, d.programs, false).demandSound(committed)
}

func (d *database) demandSound(committed int) {
	for _, ofTheOldHost := range []string{"pg_wal", "postmaster.pid", "../.s.PGSQL.5432.lock"} {
		d.Must(os.Remove(filepath.Join(d.data(), ofTheOldHost)))
	}
	d.Must(os.Symlink(d.wal(), filepath.Join(d.data(), "pg_wal")))
	server := d.start()
	const sums = `select sum(abalance) from pgbench_accounts union select sum(tbalance) from pgbench_tellers
		union select sum(bbalance) from pgbench_branches union select sum(delta) from pgbench_history`
	if n, balances := d.transactions(), strings.Fields(d.do("psql", "-XAtc", sums)); n < committed || len(balances) != 1 {
		d.T.Errorf("%d of at least %d transactions, with the balances %q", n, committed, balances)
	}
	d.do("pg_amcheck", "--install-missing", "--heapallindexed", "--parent-check")
	d.Must(server.Process.Signal(syscall.SIGINT))
	d.Must(server.Wait())
	d.do("pg_checksums", "--check")
}
