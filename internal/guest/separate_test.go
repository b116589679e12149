package guest

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/internal/proto/deviceproto"
)

func TestHookSeparatesTheGatewayOfAGuestThatWouldGetErrors(t *testing.T) {
	for disk, want := range map[string]bool{
		`</source><driver error_policy='stop'/>`:                        false,
		`</source><driver error_policy='stop' rerror_policy='report'/>`: true,
		`</source><driver error_policy='report'/>`:                      true,
		`</source>`:                         true,
		`<reconnect delay='300'/></source>`: false,
	} {
		host, _ := twoHookHosts(t)
		h, asked := host.hook(), false
		h.ask = func(_ context.Context, _ string, req deviceproto.Request) (deviceproto.Reply, error) {
			asked = asked || req.Verb == deviceproto.Separate
			return deviceproto.Reply{}, nil
		}
		host.must(h.run(t.Context(), HookCall{"prepare", "-", strings.Replace(host.xml, "</source>", disk, 1), time.Nanosecond}))
		if asked != want {
			t.Errorf("%s: separated is %t", disk, asked)
		}
	}
}

func TestStartingGatewayLearnsOfItsGuestsThatWouldGetErrors(t *testing.T) {
	t.Parallel()
	host, _ := twoHookHosts(t)
	at := host.files
	socket, alias, other := at.path("nbd"), at.path("alias"), at.path("other")
	host.must(errors.Join(os.WriteFile(socket, nil, 0o600), os.WriteFile(other, nil, 0o600), os.Symlink(socket, alias)))
	run := func(name, gateway, driver string) {
		text := strings.NewReplacer("/gateway", gateway, "<name>web", "<name>"+name).Replace(runningWeb(t, `policies="none"`, driver).text)
		host.must(at.write(liveFolder+"/"+name+".xml", []byte("<domstatus state='running' pid='7'><monitor/>"+text+"</domstatus>")))
	}
	known := func() []string {
		host.must(at.noteSeparateNeeds())
		return guestsAt(at.notedSeparateNeeds(), []string{"127.0.0.1:10809", socket})
	}
	run("exposed", alias, "")
	run("by choice", socket, `<driver error_policy="report"/>`)
	run("pauses", socket, `<driver error_policy="stop"/>`)
	run("elsewhere", other, "")
	if got := known(); !slices.Equal(got, []string{"by choice", "exposed"}) {
		t.Errorf("the gateway knows of %q", got)
	}
	host.must(os.RemoveAll(at.path(liveFolder)))
	if got := known(); got != nil {
		t.Errorf("the gateway knows of %q, although no guest runs", got)
	}
}
