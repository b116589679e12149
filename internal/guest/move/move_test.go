package move

import (
	"encoding/xml"
	"slices"
	"strings"
	"testing"

	"libvirt.org/go/libvirtxml"

	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/api"
)

const (
	onFile  = `<disk type='file'><source file='/old'/><target dev='vda'/></disk>`
	onOther = `<disk type='file'><source file='/other'/><target dev='vda'/></disk>`
	onImage = `<disk type='network'><source protocol='nbd' name='vms/web/vda'><host transport='unix' socket='/nbd'/></source><target dev='vda'/></disk>`
)

func domainXML(metadata, disks string) string {
	return "<domain><name>web</name><uuid>1</uuid><metadata>" + metadata + "</metadata><devices>" + disks + "</devices></domain>"
}

func parsed[T any](t *testing.T, text string) *T {
	t.Helper()
	value := new(T)
	if err := xml.Unmarshal([]byte(text), value); err != nil {
		t.Fatal(err)
	}
	return value
}

func viewOf(t *testing.T, state hypervisor.State, live, next string) view {
	t.Helper()
	return view{state: state, live: parsed[libvirtxml.Domain](t, domainXML("", live)), next: parsed[libvirtxml.Domain](t, domainXML("", next))}
}

func TestOutcome(t *testing.T) {
	for name, c := range map[string]struct {
		stage      stage
		state      hypervisor.State
		live, next string
		left       bool
		want       outcome
	}{
		"a reboot in mid-copy":           {copying, hypervisor.Stopped, onFile, onFile, false, abandoned},
		"a kill before the pivot":        {switching, hypervisor.Paused, onFile, onFile, false, abandoned},
		"a reboot in the switch":         {switching, hypervisor.Running, onFile, onFile, false, doubtful},
		"the definition was not saved":   {switching, hypervisor.Paused, onImage, onFile, false, switched},
		"a stopped domain was redefined": {copying, hypervisor.Stopped, onImage, onImage, false, switched},
		"only qemu has pivoted":          {switching, hypervisor.Paused, onFile, onFile, true, unnoticed},
		"and the command is repeated":    {switching, hypervisor.Running, onFile, onImage, true, unnoticed},
		"the disk was replaced":          {copying, hypervisor.Running, onOther, onOther, false, doubtful},
		"the next start needs the copy":  {copying, hypervisor.Running, onFile, onImage, false, doubtful},
	} {
		i := intent{Stage: c.stage, From: "/old", disk: *parsed[disk](t, onImage)}
		if got := i.outcome(viewOf(t, c.state, c.live, c.next), c.left); got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}

func TestDisksThatCannotMove(t *testing.T) {
	both := func(old, replacement string) [2]string {
		text := strings.Replace(onFile, old, replacement, 1)
		return [2]string{text, text}
	}
	all := func(disk) bool { return true }
	for want, disks := range map[string][2]string{
		"shareable":                    both("<target", "<shareable/><target"),
		"transient":                    both("<target", "<transient/><target"),
		"encrypted":                    both("/>", "><encryption format='luks'/></source>"),
		"SCSI":                         both("<disk", "<disk device='lun'"),
		"eject":                        both("<disk", "<disk device='cdrom'"),
		"no file":                      both("'file'><source file", "'dir'><source dir"),
		"not in the definition":        {onFile, ""},
		"only in the definition":       {"", onFile},
		"but /other at the next start": {onFile, onOther},
	} {
		if _, err := viewOf(t, hypervisor.Running, disks[0], disks[1]).pending(all); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
	if got, err := viewOf(t, hypervisor.Running, onFile, onFile).pending(all); err != nil || !slices.Equal(got, []string{"vda"}) {
		t.Errorf("a plain file: %v, %v", got, err)
	}
}

func TestAnotherServersExportIsNoImage(t *testing.T) {
	for socket, want := range map[string]Attachment{"/nbd": NBD, "/another": ""} {
		if _, got := imageOf(*parsed[disk](t, onImage), socket); got != want {
			t.Errorf("with the gateway at %s: %q, want %q", socket, got, want)
		}
	}
}

func TestWithDiskKeepsAllElse(t *testing.T) {
	const unknown = `<future a='1'/><disk type='file' new='2'><target dev='vdb'/></disk>`
	replacement := parsed[disk](t, onImage)
	text, _ := replacement.Marshal()
	if got, err := withDisk(domainXML(onFile, unknown+onFile), *replacement); err != nil || got != domainXML(onFile, unknown+text) {
		t.Errorf("%s, %v", got, err)
	}
	if _, err := withDisk(domainXML("", unknown), *replacement); err == nil {
		t.Error("a missing disk was replaced")
	}
}

func TestIntentBelongsToOneDomain(t *testing.T) {
	for uuid, want := range map[string]bool{"1": true, "2": false} {
		text, _ := xml.Marshal(intent{Domain: uuid, Stage: copying, DiskXML: onImage})
		v := viewOf(t, hypervisor.Stopped, onFile, onFile)
		v.text = domainXML(strings.Replace(string(text), "<move", "<move xmlns='"+intentNamespace+"'", 1), onFile)
		if _, found, err := v.intent(); found != want || err != nil {
			t.Errorf("of the domain %s: %t, %v", uuid, found, err)
		}
	}
}

func TestOnlyAnUnusedCopyIsRemoved(t *testing.T) {
	for name, c := range map[string]struct {
		noted   string
		objects uint64
		stored  string
		want    bool
	}{
		"half filled":            {"a", 1, "", true},
		"just created":           {"", 0, "", true},
		"the name is used again": {"b", 0, "", false},
		"another has written":    {"", 1, "", false},
		"the intent is old":      {"a", 1, "vda", false},
	} {
		stored := record.Record{Disks: []record.Disk{{Target: "vda", Image: c.stored}}}
		if got := (&intent{UUID: c.noted}).made(api.Image{Image: "vda", UUID: "a", Objects: c.objects}, stored); got != c.want {
			t.Errorf("%s: %t", name, got)
		}
	}
}
