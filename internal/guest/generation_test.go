package guest

import (
	"strings"
	"testing"

	"tidemark/internal/base/fault"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/nbd/wire"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
)

func hostsWithGenerationID(t *testing.T) (a, b *hookHost) {
	t.Helper()
	a, b = twoHookHosts(t)
	a.xml = withFirstChild(a.xml, "domain", "<genid>"+webUUID+"</genid>")
	b.xml, a.image.timeline = a.xml, "first"
	return a, b
}

func (h *hookHost) startRenews(want bool) {
	h.t.Helper()
	d, err := parseDomain(h.xml)
	h.must(err)
	s := starter{stored: h.record(), local: defined{domain: d}, dir: directory{images: []api.Image{{Image: "vda", Timeline: h.image.timeline}}}}
	s.permits, err = loadPermits(h.t.Context(), h.files, webUUID)
	h.must(err)
	if text := s.withGeneration(h.xml); strings.Contains(text, "<genid/>") != want || s.result.NewGeneration != want {
		h.t.Fatalf("want a renewal: %t, in %s", want, text)
	}
}

func TestGuestThatWentBackNeedsAnotherGenerationID(t *testing.T) {
	a, b := hostsWithGenerationID(t)
	a.startRenews(true)                       // nothing is known yet
	a.must(a.call("prepare started prepare")) // a power cut
	a.startRenews(false)
	b.startRenews(true)
	a.image.timeline = "rolled back"
	for _, start := range []string{"prepare", "prepare", "migrate prepare", "restore prepare"} {
		a.startRenews(true)
		a.refuses(fault.Busy, start)
	}
	a.xml = webXML()
	a.must(a.call("prepare"))
	a.startRenews(false)
}

func TestResyncToTheFormerTimelineGoesBackToo(t *testing.T) {
	a, _ := hostsWithGenerationID(t)
	a.must(a.call("prepare started"))
	a.image.timeline = "forced"
	a.must(a.call("release"))
	a.image.timeline = "first"
	a.refuses(fault.Busy, "prepare")
}

func TestMigrationReplacesTheTimelinesOfAnEarlierStay(t *testing.T) {
	a, b := hostsWithGenerationID(t)
	a.must(a.call("prepare started release"))
	a.image.timeline = "second"
	b.takeOver()
	b.must(b.call("prepare started"))
	a.qemuHas("-incoming")
	a.must(a.call("migrate prepare started"))
	b.must(b.call("release"))
	a.startRenews(false)
	a.image.timeline = "third"
	a.refuses(fault.Busy, "prepare")
}

func TestGuestWithAGenerationIDStartsAtASitesOwnSocket(t *testing.T) {
	a, _ := hostsWithGenerationID(t)
	a.image.askErr = fault.New(fault.Denied, "no gateway: %w", &nbdclient.RefusedError{Reply: wire.RepErrUnsup})
	a.must(a.call("prepare started"))
	a.image.askErr = fault.New(fault.Denied, "a gateway that stops: %w", &nbdclient.RefusedError{Reply: wire.RepErrShutdown})
	a.refuses(fault.NotReady, "prepare")
}

func TestAutostartThatIsRefusedAfterARollbackIsACondition(t *testing.T) {
	for operation, detail := range map[string]string{"prepare": "generation ID", "restore": "memory"} {
		a, _ := hostsWithGenerationID(t)
		a.must(a.files.write(definitionFolder+"/web.xml", nil))
		a.must(a.files.write(saveFolder+"/web.save", nil))
		a.must(a.call("prepare started release"))
		a.image.timeline, a.image.version = "rolled back", "rolled back"
		a.refuses(fault.Busy, operation)
		d, err := parseDomain(a.xml)
		a.must(err)
		found := (&repeater{hook: *a.hook()}).round(t.Context(), Host{}, []watched{{domain: d, live: d}})
		if len(found) != 1 || found[0].Kind != condition.GuestNotStarted || !strings.Contains(found[0].Detail.String(), detail) {
			t.Fatalf("%s: %+v", operation, found)
		}
		p, err := loadPermits(t.Context(), a.files, webUUID)
		a.must(err)
		a.must(p.forgetTimelines(t.Context()))
		a.must(a.call("prepare"))
		a.remembers("")
	}
}
