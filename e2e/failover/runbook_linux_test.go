//go:build medium || long

package failover_test

import (
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// runbook follows sections of the pages in docs/emergencies. A block runs at the host that it names, or else at admin.
type runbook struct {
	harness.KvmHosts
	examples []string // pairs of a value in the pages, and what stands for it here
}

// newRunbook starts east, with two disks that begin with the pattern 1.
func newRunbook(t *testing.T) *runbook {
	t.Helper()
	harness.Need(t, "qemu-io", "qemu-img")
	r := &runbook{
		T: t, Dir: harness.ShortDir(t), Shells: map[string]*harness.ReaderShell{},
		examples: []string{"/run/tidemark-gateway/nbd", "hv2.sock"},
	}
	for _, site := range []string{"east", "west"} {
		nats := sitetest.FreeAddress(t)
		_, port, _ := net.SplitHostPort(nats)
		r.examples = append(r.examples, site+".example.org", "127.0.0.2:"+port)
		r.Add(site, nats, r.UnitCommand(site, "tidemark-site@.service")+" --nats-listen "+nats)
	}
	for _, host := range []string{"hv1", "hv2"} {
		r.Add(host, sitetest.FreeAddress(t), r.UnitCommand(host, "tidemark-gateway.service")+" --freezer freezer.sock --name "+host)
	}
	r.Add("admin", sitetest.FreeAddress(t), "")
	r.startSite("east")
	r.do("east", "tidemark pool create vms")
	for _, guest := range []string{"db", "web"} {
		r.do("east", "tidemark image create vms/"+guest+"/disk0 --size 64MiB")
		r.io("east", guest, "write -P 1 0 1M")
	}
	return r
}

func (r *runbook) do(host, commands string) {
	r.T.Helper()
	r.Follow(host, harness.PageStep{Commands: strings.NewReplacer(r.examples...).Replace(commands) + "\n"})
}

// io runs a command of qemu-io on a guest's disk, at a host's NBD server.
func (r *runbook) io(host, guest, command string) {
	r.T.Helper()
	args := []string{"-f", "raw", "nbd+unix:///vms/" + guest + "/disk0?socket=" + host + ".sock", "-c", command}
	if strings.HasPrefix(command, "read") {
		args = append(args, "-r")
	}
	harness.RunTool(r.T, r.Dir, "qemu-io", args...)
}

// read follows the sections of a page whose headings begin with the given words, without their subsections.
func (r *runbook) read(page string, headings ...string) {
	r.T.Helper()
	text := strings.NewReplacer(r.examples...).Replace(harness.TextOf("../../docs/emergencies/" + page))
	for _, heading := range headings {
		_, rest, _ := strings.Cut(text, "## "+heading)
		section, _, _ := strings.Cut(rest, "\n##")
		steps := harness.PageSteps(section)
		if len(steps) == 0 {
			r.T.Fatalf("%s has no commands under %q", page, heading)
		}
		for _, step := range steps {
			host := "admin"
			if named, ok := strings.CutPrefix(step.Commands, "# at "); ok {
				host, _, _ = strings.Cut(named, "\n")
			}
			r.Follow(host, step)
		}
	}
}

func (r *runbook) startSite(site string) {
	r.T.Helper()
	r.do(site, "echo TIDEMARK_LISTEN="+site+".example.org > /etc/tidemark/"+site+".env; systemctl start")
	r.do(site, "tidemark access invite operator --out first.token")
	r.do("admin", "tidemark context add "+site+" --token-file first.token; rm first.token")
}

// protect starts west and the guests, which write the pattern 2 through hv1. It returns when west has those writes.
func (r *runbook) protect(guests ...string) {
	r.T.Helper()
	r.startSite("west")
	r.do("east", "tidemark mirror peer create-token vms --out pair.token")
	r.do("west", "tidemark mirror peer import-token vms --token-file pair.token; tidemark mirror add vms/...")
	for _, site := range []string{"east", "west"} {
		r.do(site, "tidemark access invite gateway --name hv1 --out hv1.token")
		r.do("hv1", "XDG_CONFIG_HOME=/etc tidemark context add "+site+" --token-file hv1.token; rm hv1.token")
	}
	r.do("hv1", "echo TIDEMARK_GATEWAY_CONTEXT=east,west > /etc/tidemark/tidemark.env; systemctl start")
	r.read("fail-back.md", "4. Check that west follows")
	for _, guest := range guests {
		r.do("hv1", "virsh start "+guest)
		r.awaitData("west", guest, "2 0 4k")
	}
}

// awaitData waits until a site has a pattern, given with its offset and length.
func (r *runbook) awaitData(site, guest, pattern string) {
	r.T.Helper()
	r.do(site, "qemu-io -r -f raw 'nbd+unix:///vms/"+guest+"/disk0?socket="+site+".sock' -c 'read -P "+pattern+"' # repeat it")
}

// cutPower kills what runs at a host.
func (r *runbook) cutPower(host string) {
	r.T.Helper()
	r.do(host, `for job in $(jobs -p); do kill -9 $job; done; wait; rm -f "$HOME/ready"`)
}

// burn also destroys the hosts' data and contexts.
func (r *runbook) burn(hosts ...string) {
	r.T.Helper()
	for _, host := range hosts {
		r.cutPower(host)
		for _, folder := range []string{"var", "tidemark"} {
			if err := os.RemoveAll(filepath.Join(r.Dir, host, folder)); err != nil {
				r.T.Fatal(err)
			}
		}
	}
}

func TestRunbookWhenGuestsSurvive(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	r := newRunbook(t)
	r.protect("db", "web")
	r.burn("east")
	r.do("hv1", "echo 'write -P 3 4k 4k' | tee -a web.in db.in")
	r.read("site-lost.md", "1.", "2.", "4.")
	r.AwaitWrites(2)
	r.io("west", "db", "read -P 3 4k 4k")
}

func TestRunbookWhenOnlyWestIsLeft(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	r := newRunbook(t)
	r.protect("db", "web")
	r.burn("east", "hv1", "admin")
	r.read("site-lost.md", "The contexts", "1.", "2.", "The hypervisors")
	r.io("hv2", "db", "read -P 2 0 4k")
	r.io("hv2", "db", "write -P 3 4k 4k")
	r.read("site-lost.md", "Remove a lost hypervisor", "Restart a guest", "4.", "East never returns")
	r.awaitData("east", "db", "3 4k 4k")
	r.do("west", "tidemark status --check # repeat it")
}

func TestRunbookWithOnlyBackups(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	r := newRunbook(t)
	r.do("east", `mkdir repo; printf 'url = "file://%s/repo"\npassword = "kept somewhere else"\n' "$PWD" > offsite.toml
install -D -m 600 offsite.toml /var/lib/tidemark/east/backup-repos/offsite.toml
tidemark backup init --repo offsite
tidemark backup create vms/web --repo offsite --wait
tidemark backup create vms/db --repo offsite --wait`)
	r.burn("east", "admin")
	r.read("site-lost.md", "Start an empty site", "The contexts", "Add the repository", "Restore each", "The hypervisors")
	r.io("hv2", "db", "read -P 1 0 1M")
}

// TestRunbookOfFailBack lets east return with a write to vms/web that west never had, while the guest db runs.
func TestRunbookOfFailBack(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	for name, headings := range map[string][]string{
		"back":       {"1.", "2.", "3.", "4."},
		"keep":       {"1.", "Guests wrote at both sites", "3.", "4."},
		"west stays": {"1.", "West is to stay primary"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newRunbook(t)
			r.protect("db")
			r.cutPower("west")
			r.io("east", "web", "write -P 9 0 64k")
			r.cutPower("east")
			r.do("west", "systemctl start; tidemark failover vms --force")
			r.do("hv1", "echo 'write -P 3 4k 4k' >> db.in")
			r.awaitData("west", "db", "3 4k 4k")
			r.do("east", "systemctl start")
			r.read("fail-back.md", headings...)
			r.do("hv1", "echo 'write -P 3 8k 4k' >> db.in")
			for _, site := range []string{"east", "west"} {
				r.awaitData(site, "db", "3 4k 8k")
				r.awaitData(site, "web", "1 0 1M")
			}
		})
	}
}
