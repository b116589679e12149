package guest

import (
	"errors"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/proto/api"
)

func TestTheWatcherRemembersAGuestWithoutItsLabel(t *testing.T) {
	ctx, root, permit := t.Context(), localFiles(t.TempDir()), permitFolder+"/u.3.TOKEN"
	if err := errors.Join(root.Touch(ctx, permit), root.Touch(ctx, markerFile("u"))); err != nil {
		t.Fatal(err)
	}
	bare := domain{Name: "web", UUID: "u"}
	labelled := bare
	labelled.Metadata.Label = Label{Directory: "vms/web", UUID: "u"}
	running := func(next, live domain) []watched {
		return []watched{{domain: next, state: hypervisor.Running, live: live}}
	}
	for i, step := range []struct {
		domains []watched
		want    api.Departure
	}{{running(labelled, labelled), ""}, {running(bare, labelled), api.Redefined}, {running(bare, bare), api.Redefined}, {nil, api.Undefined}} {
		got, err := (&census{files: root}).take(ctx, step.domains, nil, time.Now()) // as after a restart
		if err != nil || len(got) != 1 || got[0].directory != "vms/web" || got[0].Epoch != 3 || got[0].Left != step.want {
			t.Errorf("step %d: %+v, %v", i, got, err)
		}
	}
	if err := root.Remove(ctx, permit); err != nil {
		t.Fatal(err)
	}
	if got, err := (&census{files: root}).take(ctx, nil, nil, time.Now()); err != nil || len(got) > 0 {
		t.Errorf("without a permit: %+v, %v", got, err)
	}
}

func TestTheScriptRefusesAMarkedDomainWithoutALabel(t *testing.T) {
	root := localFiles(t.TempDir())
	script, err := os.ReadFile("../../deploy/libvirt/qemu-hook")
	if err := errors.Join(err, root.Touch(t.Context(), markerFile("u"))); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		uuid, operation string
		refused         bool
	}{{"u", "prepare", true}, {"u", "reconnect", false}, {"u", "release", false}, {"other", "prepare", false}} {
		cmd := exec.CommandContext(t.Context(), "sh", "-c", strings.ReplaceAll(string(script), permitFolder, root.path(permitFolder)), "hook", "web", c.operation)
		cmd.Stdin = strings.NewReader("<domain>\n<uuid>" + c.uuid + "</uuid>\n<metadata><uuid>u</uuid></metadata></domain>")
		out, err := cmd.CombinedOutput()
		if (err != nil) != c.refused || strings.Contains(string(out), "rm "+root.path(markerFile("u"))) != c.refused {
			t.Errorf("%+v: %v: %s", c, err, out)
		}
	}
}

func TestTheScriptRefusesANamesakeOnlyIfTheProgramDoes(t *testing.T) {
	root := localFiles(t.TempDir())
	script, err := os.ReadFile("../../deploy/libvirt/qemu-hook")
	if err := errors.Join(err, root.Touch(t.Context(), oldMarker("u", "our web", "/old"))); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name, operation, exit string
		refused               bool
	}{{"our web", "prepare", "5", true}, {"our web", "prepare", "0", false}, {"our web", "prepare", "127", false}, {"our web", "restore", "5", false}, {"*", "prepare", "5", false}} {
		text := "env() { return " + c.exit + "; }\n" + strings.ReplaceAll(string(script), permitFolder, root.path(permitFolder))
		cmd := exec.CommandContext(t.Context(), "sh", "-c", text, "hook", c.name, c.operation)
		cmd.Stdin = strings.NewReader("<domain><uuid>new</uuid></domain>")
		if out, err := cmd.CombinedOutput(); (err != nil) != c.refused {
			t.Errorf("%+v: %v: %s", c, err, out)
		}
	}
}
