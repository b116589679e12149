package guest

import (
	"context"
	"sync"
	"time"

	"tidemark/internal/proto/api"
	"tidemark/internal/proto/deviceproto"
)

// locateInterval is the pause between two questions about where a gateway runs.
const locateInterval = 3 * time.Second

// locator learns where the gateways of running guests run. It is apart from the reports, which matter most when a
// gateway does not answer.
type locator struct {
	ask  askFunc
	next time.Time

	mu     sync.Mutex
	places map[string]api.GatewayPlace // by socket
}

// round asks the gateway of each active guest, every [locateInterval], whether it runs inside its site's process. It
// stores the answers for the reports, and finds no troubles. It does not ask a gateway that only stopped guests use,
// because systemd would start that gateway for the request.
func (l *locator) round(ctx context.Context, _ Host, domains []watched) []Trouble {
	if time.Now().Before(l.next) {
		return nil
	}
	l.next = time.Now().Add(locateInterval)
	places := map[string]api.GatewayPlace{}
	for _, d := range domains {
		socket := d.live.label().Gateway
		if _, asked := places[socket]; asked || !d.state.Active() || !d.live.lasting() {
			continue
		}
		reply, _ := l.ask(ctx, socket, deviceproto.Request{Verb: deviceproto.Locate}) // without an answer, the place is unknown
		places[socket] = api.GatewayPlace{InSite: reply.InSite, Apart: reply.Apart}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.places = places
	return nil
}

func (l *locator) place(socket string) api.GatewayPlace {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.places[socket]
}
