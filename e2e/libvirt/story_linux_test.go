//go:build medium || long

package libvirt_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"tidemark/e2e/harness"
)

const storyPlan = `scope = "vms"
sites.east.hypervisors = [%q]
sites.west.hypervisors = [%q]
groups = [{ guests = ["db"] }]
check.agent = true
guests.web.port = 80
drill.hooks.after-start = ["echo", "<script>hook</script>"]
`

// guestStory is two Linux guests that go through a disaster.
type guestStory struct {
	libvirtPair
	guests []libvirtDomain
	// mirrored is each guest's last record that was known to be at west before the disaster.
	mirrored map[string]syncedRecord
	// reported has the records in the conflict images that the fail-back has named, by guest and disk.
	reported map[[2]string][]syncedRecord
}

// TestLibvirtStory protects guests under load, drills, loses east, fails over and back, and releases them. No synced record
// may be missing but those reported as lost, and no guest may ever run twice.
func TestLibvirtStory(t *testing.T) {
	t.Parallel()
	s := guestStory{
		libvirtPair: bootLibvirtPair(t),
		guests:      []libvirtDomain{{name: "db", linux: true, disks: 2}, {name: "web", linux: true, uefi: true}},
		mirrored:    map[string]syncedRecord{}, reported: map[[2]string][]syncedRecord{},
	}
	observed := observeGuests(t, s.east, s.west)
	s.protect()
	s.drill()
	s.loseEast()
	s.bootEast()
	s.failBack()
	s.rebootEast()
	for _, d := range s.guests {
		s.checkRecords(d, s.release(d))
	}
	if moves, err := observed(); err != nil || moves != 2*len(s.guests) {
		t.Errorf("each guest should have moved there and back, but the observer saw %d moves: %v", moves, err)
	}
}

// run runs a command of Tidemark at a host, and logs what its operator sees.
func (s guestStory) run(h *libvirtHost, command string) string {
	s.t.Helper()
	out := h.shell("tidemark " + command)
	s.t.Logf("%s# tidemark %s\n%s", h.name, command, out)
	return out
}

// awaitBooted waits until the guests write at a host, where they must have found their firmware's state.
func (s guestStory) awaitBooted(h *libvirtHost) {
	s.t.Helper()
	for _, d := range s.guests {
		if r := h.awaitRecord(d); d.uefi && r.state != "nvram-kept,tpm-kept" {
			s.t.Errorf("at %s, %s finds %s", h.name, d.name, r.state)
		}
	}
}

func (s guestStory) protect() {
	for _, d := range s.guests {
		s.east.define(d)
		s.east.virsh("autostart", d.name)
		s.east.virsh("start", d.name)
	}
	s.follow(harness.PageBefore(s.t, kvmGuide, "## Protect the guests"))
	for _, d := range s.guests {
		s.east.awaitRecord(d)
		s.run(s.east, "guest protect "+d.name+" vms/"+d.name)
	}
	for _, h := range []*libvirtHost{s.east, s.west} {
		h.write("/root/vms.toml", fmt.Sprintf(storyPlan, s.east.uri(), s.west.uri()))
	}
	harness.Await(s.t, harness.WaitTimeout, "the plan has no problems", func() error {
		out, err := s.west.tryShell("tidemark --context drill plan check vms.toml")
		return harness.Unless(err == nil, "%s", out)
	})
}

func (s guestStory) drill() {
	const inventory = "virsh list --all; virsh net-list --all; tidemark dir list vms | cut -d' ' -f1; find /var/lib/libvirt -name '*.fd' -o -name '*.permall'"
	before := s.west.shell(inventory)
	s.run(s.west, "--context drill drill --plan vms.toml --report drill.html")
	if after := s.west.shell(inventory); after != before {
		s.t.Errorf("before the drill west had\n%s\nand now it has\n%s", before, after)
	}
	page := harness.TextOf(s.west.path("/root/drill.html"))
	if strings.Count(page, "data:image/png") != len(s.guests) || !harness.Contains(page, "&lt;script&gt;hook") || harness.Contains(page, "<script") {
		s.t.Errorf("the report should have each guest's screenshot, and the hook's output as text:\n%s", page)
	}
	if heard := harness.TextOf(s.west.path("heard")); heard != "" {
		s.t.Errorf("the drill's guests have reached their host:\n%s", heard)
	}
	for _, d := range s.guests {
		if s.east.awaitRecord(d).boot != s.east.heard(d)[0].boot {
			s.t.Errorf("%s has not run without a break", d.name)
		}
	}
}

// recordsOf reads a guest's records from an image of a host's site.
func (s guestStory) recordsOf(h *libvirtHost, d libvirtDomain, image string) []syncedRecord {
	h.shell("qemu-img convert -f raw nbd://127.0.0.1/" + image + " image.raw")
	return d.recordsOn(s.t, h.path("/root/image.raw"))
}

// loseEast cuts the link first, so that some records are lost for certain.
func (s guestStory) loseEast() {
	for _, d := range s.guests {
		s.mirrored[d.name] = s.east.awaitRecord(d)
		next := s.east.awaitRecord(d) // on the first disk, it proves the one before on all disks
		harness.Await(s.t, harness.WaitTimeout, "west follows "+d.name, func() error {
			return harness.Unless(slices.Contains(s.recordsOf(s.west, d, "vms/"+d.name+"/vda"), next), "it lacks %v", next)
		})
	}
	s.eastLink.IP("link", "set", "eth0", "down")
	for _, d := range s.guests {
		s.east.awaitRecord(d)
	}
	s.east.kill()
	s.run(s.west, "failover --force --yes --plan vms.toml")
	s.awaitBooted(s.west)
}

func (s guestStory) bootEast() {
	s.eastLink.IP("link", "set", "eth0", "up")
	s.east.boot()
	for _, d := range s.guests {
		if !harness.Contains(harness.TextOf(s.east.path("log")), "Failed to autostart VM '"+d.name+"'") {
			s.t.Errorf("the autostart of %s was not refused", d.name)
		}
		if out, err := s.east.tryVirsh("start", d.name); err == nil || !harness.Contains(out, "may not run") {
			s.t.Fatalf("the hook does not refuse %s at east (%v): %s", d.name, err, out)
		}
	}
	s.awaitBooted(s.west)
}

func (s guestStory) failBack() {
	s.run(s.west, "access invite operator --out "+s.east.path("/root/west.token"))
	s.run(s.east, "context add west --token-file west.token")
	s.run(s.east, "failback --yes --plan vms.toml -o json >failback.json")
	s.awaitBooted(s.east)
	var report struct {
		Directories []struct {
			Directory string
			Conflicts []string `json:"conflict_images"`
		}
	}
	s.east.check(json.Unmarshal(harness.FileOf(s.t, s.east.path("/root/failback.json")), &report))
	s.t.Logf("reported as lost: %v", report.Directories)
	for i, d := range s.guests {
		for _, image := range report.Directories[i].Conflicts {
			if name := strings.TrimPrefix(image, "vms/"+d.name+"/"); strings.HasPrefix(name, "vd") {
				disk := [2]string{d.name, name[:len("vda")]}
				s.reported[disk] = append(s.reported[disk], s.recordsOf(s.east, d, "vms/"+d.name+"/"+name)...)
			}
		}
	}
}

// rebootEast shows that autostart works again at the host that may run the guests.
func (s guestStory) rebootEast() {
	s.east.kill()
	s.east.boot()
	if got := s.east.running(); len(got) != len(s.guests) {
		s.t.Fatalf("east has started only %v", got)
	}
	s.awaitBooted(s.east)
}

// release returns the files of the guest, by disk, after it has written to them and was switched off.
func (s guestStory) release(d libvirtDomain) map[string]string {
	before := s.east.awaitRecord(d)
	s.run(s.east, "guest release "+d.name+" --to /var/lib/libvirt/images")
	if s.east.awaitRecord(d).boot != before.boot {
		s.t.Errorf("its release has restarted %s", d.name)
	}
	s.east.virsh("destroy", d.name)
	files := map[string]string{}
	for line := range strings.Lines(s.east.virsh("domblklist", d.name)) {
		words := strings.Fields(line)
		files[words[0]] = s.east.path(words[1])
	}
	s.east.check(harness.Unless(len(files) == max(1, d.disks), "%s has the disks %v", d.name, files))
	return files
}

func (s guestStory) checkRecords(d libvirtDomain, files map[string]string) {
	synced, mirrored := slices.Concat(s.east.heard(d), s.west.heard(d)), s.mirrored[d.name]
	for disk, file := range files {
		stored, lost := d.recordsOn(s.t, file), 0
		for _, r := range synced {
			switch {
			case slices.Contains(stored, r):
			case r.boot == mirrored.boot && r.number > mirrored.number && slices.Contains(s.reported[[2]string{d.name, disk}], r):
				lost++
			default:
				s.t.Errorf("%s of %s lacks the synced record %v", disk, d.name, r)
			}
		}
		s.t.Logf("%s of %s: %d synced records, of which %d were reported as lost", disk, d.name, len(synced), lost)
		if lost == 0 {
			s.t.Errorf("%s of %s has lost nothing, although it was written without a link", disk, d.name)
		}
	}
}

// TestLibvirtObserver shows that the observer notices what it is there for.
func TestLibvirtObserver(t *testing.T) {
	t.Parallel()
	a, b := startLibvirtHost(t, "a"), startLibvirtHost(t, "b")
	observed := observeGuests(t, a, b)
	file := a.write("twin.xml", `<domain type='qemu'><name>twin</name><uuid>5ad3a1f0-7c1e-4b56-9d0a-3f6c2e8b1d47</uuid>
		<memory>65536</memory><os><type arch='x86_64'>hvm</type></os></domain>`)
	a.virsh("create", "--paused", file)
	b.virsh("create", "--paused", file)
	if _, err := observed(); err == nil {
		t.Error("a guest runs twice, unnoticed")
	}
}
