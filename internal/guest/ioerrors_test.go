package guest

import (
	"os"
	"strings"
	"testing"
)

// errorNote returns the note of web's errors, or "".
func errorNote(at localFiles) string {
	text, _ := at.notedErrors(webUUID)
	return text
}

func TestWhichCountedErrorsAreNoted(t *testing.T) {
	t.Parallel()
	const image = "vms/web/vda"
	for name, c := range map[string]struct {
		baselines  []uint64
		own, other uint64
		want       string
	}{
		"none":                   {nil, 0, 0, ""},
		"another disk's":         {[]uint64{0}, 0, 5, ""},
		"from before protect":    {[]uint64{3}, 3, 0, ""},
		"before a later protect": {[]uint64{3, 12}, 12, 0, ""},
		"since protect":          {[]uint64{3}, 19, 0, image},
		"since it was attached":  {[]uint64{3}, 1, 0, image},
		"without a baseline":     {nil, 19, 0, image + "; the errors may be older than its protection"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			host, _ := twoHookHosts(t)
			at, d := host.files, runningWeb(t, `policies="none"`, "")
			for _, count := range c.baselines {
				host.must(at.replaceBaselines(t.Context(), webUUID, "vda", nil, count))
			}
			read := func(own uint64) string {
				host.must(at.noteCounts(t.Context(), d, map[string]uint64{"virtio-disk0": own, "virtio-disk1": c.other}, false))
				return errorNote(at)
			}
			if got := read(c.own); got != c.want {
				t.Errorf("the note is %q, want %q", got, c.want)
			}
			_ = at.Remove(t.Context(), errorsFile(webUUID)) // as an operator clears it
			if got := read(c.own); got != "" {
				t.Errorf("the same errors are noted again: %q", got)
			}
			if got := read(c.own + 1); got != image {
				t.Errorf("after a further error, the note is %q", got)
			}
		})
	}
}

func TestNewProcessCountsItsErrorsFromZero(t *testing.T) {
	t.Parallel()
	h, _ := twoHookHosts(t)
	h.must(h.files.replaceBaselines(t.Context(), webUUID, "vda", nil, 19))
	h.xml = strings.Replace(h.xml, "</source>", "</source><alias name='virtio-disk0'/>", 1)
	h.must(h.call("prepare started"))
	d, err := parseDomain(h.xml)
	h.must(err)
	h.must(h.files.noteCounts(t.Context(), d, map[string]uint64{"virtio-disk0": 19}, false))
	if got := errorNote(h.files); got != "vms/web/vda" {
		t.Errorf("the note is %q", got)
	}
}

func TestSavedMemoryKeepsItsErrorsThroughARebootOfTheHost(t *testing.T) {
	t.Parallel()
	h, _ := twoHookHosts(t)
	h.must(h.call("prepare started"))
	h.must(h.files.noteError(webUUID, "vms/web/vda"))
	before := "vms/web/vda"
	for _, step := range []struct{ start, want string }{
		{"restore prepare started", "vms/web/vda"},
		{"prepare started", ""},
		{"restore prepare started", ""},
	} {
		h.must(h.call("release"))
		h.must(os.RemoveAll(h.files.path(runFolder)))
		if got := errorNote(h.files); got != before {
			t.Errorf("before %s, the note is %q", step.start, got)
		}
		before = step.want
		h.must(h.call(step.start))
		if got := errorNote(h.files); got != step.want {
			t.Errorf("after %s, the note is %q", step.start, got)
		}
	}
}
