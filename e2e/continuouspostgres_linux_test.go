package e2e_test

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

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/versitygw"
)

// database is PostgreSQL on a unix socket, with its tables and its log on two images. Only a moment that is consistent
// across both recovers.
type database struct {
	*deviceHost
	programs, home string
	owner          syscall.Credential
}

// mountDatabase mounts the images of vms/db, which it formats first if they are new.
func mountDatabase(t *testing.T, s *site, programs string, format bool) *database {
	g := startGateway(t, []string{s.url()})
	d := &database{deviceHost: newDeviceHost(t), programs: programs}
	d.home = filepath.Dir(d.state)
	account, err := user.Lookup("postgres")
	d.must(err)
	uid, err := strconv.Atoi(account.Uid)
	d.must(err)
	d.owner = syscall.Credential{Uid: uint32(uid), Gid: uint32(uid)}
	for _, image := range []string{"tables", "log"} {
		path := d.attach(g, "vms/db/"+image)
		if format {
			runTool(t, "", "mkfs.ext4", "-q", path)
		}
		d.must(os.Chown(d.mount(path, "ext4"), uid, uid))
	}
	d.must(os.Chmod(d.home, 0o755))
	return d
}

func (d *database) data() string { return filepath.Join(d.mounts[0], "data") }
func (d *database) wal() string  { return filepath.Join(d.mounts[1], "wal") }

func (d *database) command(program string, args ...string) *exec.Cmd {
	cmd := exec.Command(filepath.Join(d.programs, program), args...)
	cmd.Dir, cmd.Env = d.home, []string{"PGHOST=" + d.mounts[0], "PGDATA=" + d.data(), "PGDATABASE=postgres"}
	cmd.SysProcAttr = childAttributes()
	cmd.SysProcAttr.Credential, cmd.SysProcAttr.Pdeathsig = &d.owner, syscall.SIGQUIT
	return cmd
}

func (d *database) do(program string, args ...string) string {
	d.t.Helper()
	out, err := d.command(program, args...).CombinedOutput()
	if err != nil {
		d.t.Fatalf("%s: %v\n%s", program, err, out)
	}
	return strings.TrimSpace(string(out))
}

// begin starts a program. SIGQUIT makes a server end its children too, which would keep the disks busy.
func (d *database) begin(program string, args ...string) *exec.Cmd {
	cmd := d.command(program, args...)
	d.must(cmd.Start())
	d.t.Cleanup(func() { _ = cmd.Process.Signal(syscall.SIGQUIT) }) // it may have ended
	return cmd
}

func (d *database) start() *exec.Cmd {
	server := d.begin("postgres", "-h", "", "-k", d.mounts[0], "-c", "shared_buffers=1MB", "-c", "dynamic_shared_memory_type=mmap")
	awaitEvery(d.t, time.Second, waitTimeout, "PostgreSQL is ready", func() error { return d.command("pg_isready").Run() })
	return server
}

func (d *database) transactions() int {
	n, err := strconv.Atoi(d.do("psql", "-XAtc", "select count(*) from pgbench_history"))
	d.must(err)
	return n
}

func TestPostgreSQLSurvivesItsSite(t *testing.T) {
	sitetest.Long(t)
	installed, _ := filepath.Glob("/usr/lib/postgresql/*/bin/pg_amcheck") // the pattern is valid
	if len(installed) == 0 || !versitygw.Available() {
		t.Skip("SKIPPED: it needs PostgreSQL and versitygw: run .ci/run s3")
	}
	v := newVault(t)
	v.moveToBucket()
	east := startSite(t, "east", v.flag())
	east.must(inVault("init")...)
	east.createImage("vms/db/tables", "256MiB")
	east.createImage("vms/db/log", "256MiB")
	east.shipContinuously("vms/db")
	d := mountDatabase(t, east, filepath.Dir(installed[0]), true)
	d.do("initdb", "--data-checksums", "--no-sync", "--wal-segsize=1", "--waldir", d.wal())
	runTool(t, "", "sync", "-f", d.data(), d.wal())
	d.start()
	d.do("pgbench", "--initialize")
	d.begin("pgbench", "--client=2", "--rate=100", "--time=600", "--no-vacuum")
	var committed int
	awaitEvery(t, time.Second, waitTimeout, "the clients write", func() error {
		committed = d.transactions()
		return unless(committed > 200, "%d transactions", committed)
	})
	counted := time.Now()
	awaitEvery(t, time.Second, waitTimeout, "the status promises those", func() error {
		elapsed := time.Since(counted).Seconds()
		c := east.continuous("vms/db")
		return unless(c.ID != "" && c.AgeSeconds < elapsed, "%+v", c)
	})
	east.kill()

	north := startSite(t, "north", v.flag())
	north.must(restoreLatest("vms", "--wait")...)
	mountDatabase(t, north, d.programs, false).demandSound(committed)
}

func (d *database) demandSound(committed int) {
	for _, ofTheOldHost := range []string{"pg_wal", "postmaster.pid", "../.s.PGSQL.5432.lock"} {
		d.must(os.Remove(filepath.Join(d.data(), ofTheOldHost)))
	}
	d.must(os.Symlink(d.wal(), filepath.Join(d.data(), "pg_wal")))
	server := d.start()
	const sums = `select sum(abalance) from pgbench_accounts union select sum(tbalance) from pgbench_tellers
		union select sum(bbalance) from pgbench_branches union select sum(delta) from pgbench_history`
	if n, balances := d.transactions(), strings.Fields(d.do("psql", "-XAtc", sums)); n < committed || len(balances) != 1 {
		d.t.Errorf("%d of at least %d transactions, with the balances %q", n, committed, balances)
	}
	d.do("pg_amcheck", "--install-missing", "--heapallindexed", "--parent-check")
	d.must(server.Process.Signal(syscall.SIGINT))
	d.must(server.Wait())
	d.do("pg_checksums", "--check")
}
