package natsd

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// infoTimeout bounds the check of one address.
const infoTimeout = time.Second

// neighbour is the server at an address of [Cluster].Routes. NATS reports neither the address nor the cause of a failed
// route, and would let two servers of one name vote as one. So the addresses are checked here.
type neighbour struct {
	address  string
	id, name string // of its server; empty if it sent no INFO
	problem  string // why there can be no route to it; empty if there can
	foreign  bool   // it is set up for another cluster: waiting does not help
	era      era    // set for a neighbour of this site in another era
}

// neighbours reads the INFO at each listed address.
func (c *Cluster) neighbours(ctx context.Context, node string) ([]neighbour, error) {
	var secure *tls.Config
	if c.Secret != "" {
		var err error
		if secure, err = routeTLS(c.Secret, node); err != nil {
			return nil, err
		}
	}
	all := make([]neighbour, len(c.Routes))
	var asking sync.WaitGroup
	for i, address := range c.Routes {
		asking.Go(func() {
			info, err := readInfo(ctx, address, secure)
			all[i] = c.neighbourOf(address, info, err)
		})
	}
	asking.Wait()
	return all, ctx.Err()
}

var (
	errSilent  = errors.New("takes the connection and says nothing")
	errNoRoute = errors.New("is not the --cluster-listen address of a node")
)

// readInfo returns the INFO that a server sends first on a route.
func readInfo(ctx context.Context, address string, secure *tls.Config) (info server.Info, err error) {
	conn, err := (&net.Dialer{Timeout: infoTimeout}).DialContext(ctx, "tcp", address)
	if err != nil {
		return info, err
	}
	defer func() { _ = conn.Close() }() // only read
	if err := conn.SetDeadline(time.Now().Add(infoTimeout)); err != nil {
		return info, err
	}
	if secure != nil {
		conn = tls.Client(conn, secure)
	}
	line, err := bufio.NewReader(conn).ReadSlice('\n')
	if timeout := net.Error(nil); errors.As(err, &timeout) && timeout.Timeout() {
		return info, errSilent
	} else if err != nil {
		return info, err
	}
	// Only the client port sends a client id.
	if text, ok := strings.CutPrefix(string(line), "INFO "); !ok || json.Unmarshal([]byte(text), &info) != nil || info.CID != 0 {
		return server.Info{}, errNoRoute
	}
	return info, nil
}

func (c *Cluster) neighbourOf(address string, info server.Info, err error) neighbour {
	n := neighbour{address: address, foreign: true}
	cluster, era := splitEra(info.Cluster)
	switch {
	case errors.As(err, new(*tls.CertificateVerificationError)):
		n.problem = "has another secret: give all nodes the same --cluster-secret-file"
	case errors.As(err, new(tls.RecordHeaderError)):
		n.problem = "has no secret: give all nodes the same --cluster-secret-file"
	case errors.Is(err, errNoRoute):
		n.problem = err.Error()
	case errors.Is(err, errSilent) && c.Secret == "":
		n.problem, n.foreign = err.Error()+": it hangs, or has a --cluster-secret-file and this node has none", false
	case err != nil:
		n.problem, n.foreign = "does not answer", false
	case cluster != clusterName(c.Name):
		site, _ := url.PathUnescape(strings.TrimPrefix(cluster, events.EmbeddedCluster)) // only shown
		n.problem = fmt.Sprintf("is of site %q, not of %q: give all nodes the same --site", site, c.Name)
	case era != c.era:
		n.problem, n.foreign, n.era = "has no part in the same rescue of the site: it joins only with an empty --data", false, era
	default:
		n.id, n.name, n.foreign = info.ID, info.Name, false
	}
	return n
}

// checkNeighbours returns why a server cannot join its neighbours' cluster. If only a minority of them is foreign, the
// mistake is theirs. id is empty for a server that does not run yet.
func checkNeighbours(all []neighbour, name, id string) error {
	var foreign []neighbour
	for _, n := range all {
		if n.name == name && n.id != id {
			return fault.New(fault.Busy, "the node at %s is called %q too: give each node its own name with --node", n.address, name)
		}
		if n.foreign {
			foreign = append(foreign, n)
		}
	}
	if 2*len(foreign) > len(all) {
		return fault.New(fault.Usage, "--cluster-join: %s %s", foreign[0].address, foreign[0].problem)
	}
	return nil
}

// unreachable returns a line for each neighbour to which there can be no route, with the reason.
func unreachable(all []neighbour) []string {
	var lines []string
	for _, n := range all {
		if n.problem != "" {
			lines = append(lines, n.address+" "+n.problem)
		}
	}
	return lines
}
