package guest

import (
	"context"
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
