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

// greetingTime bounds the look at one address.
const greetingTime = time.Second

// neighbour is who listens at an address of [Cluster].Routes. The server says of a route that does not come about
// neither to whom nor why, and would let two servers of one name vote as one: so the addresses are looked at.
type neighbour struct {
	address  string
	id, name string // of its server; empty if it did not greet
	trouble  string // why there can be no route to it; empty if there can
	foreign  bool   // it is set up for another cluster: waiting does not help
	era      era    // of one of this site
}

// neighbours reads the greeting at each listed address.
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
			info, err := greeting(ctx, address, secure)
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

// greeting returns what a server says first on a route.
func greeting(ctx context.Context, address string, secure *tls.Config) (info server.Info, err error) {
	conn, err := (&net.Dialer{Timeout: greetingTime}).DialContext(ctx, "tcp", address)
	if err != nil {
		return info, err
	}
	defer func() { _ = conn.Close() }() // only read
	if err := conn.SetDeadline(time.Now().Add(greetingTime)); err != nil {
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
	// Only clients are told their number.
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
		n.trouble = "has another secret: give all nodes the same --cluster-secret-file"
	case errors.As(err, new(tls.RecordHeaderError)):
		n.trouble = "has no secret: give all nodes the same --cluster-secret-file"
	case errors.Is(err, errNoRoute):
		n.trouble = err.Error()
	case errors.Is(err, errSilent) && c.Secret == "":
		n.trouble, n.foreign = err.Error()+": it hangs, or has a --cluster-secret-file and this node has none", false
	case err != nil:
		n.trouble, n.foreign = "does not answer", false
	case cluster != clusterName(c.Name):
		site, _ := url.PathUnescape(strings.TrimPrefix(cluster, events.EmbeddedCluster)) // only shown
		n.trouble = fmt.Sprintf("is of site %q, not of %q: give all nodes the same --site", site, c.Name)
	case era != c.era:
		n.trouble, n.foreign, n.era = "has no part in the same rescue of the site: it joins only with an empty --data", false, era
	default:
		n.id, n.name, n.foreign = info.ID, info.Name, false
	}
	return n
}

// misfit returns why a server cannot be one of its neighbours' cluster. Where few of them are foreign, the
// mistake is theirs. id is empty for a server that does not run yet.
func misfit(all []neighbour, name, id string) error {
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
		return fault.New(fault.Usage, "--cluster-join: %s %s", foreign[0].address, foreign[0].trouble)
	}
	return nil
}

// absent says, for each neighbour to which there can be no route, why.
func absent(all []neighbour) []string {
	var lines []string
	for _, n := range all {
		if n.trouble != "" {
			lines = append(lines, n.address+" "+n.trouble)
		}
	}
	return lines
}
