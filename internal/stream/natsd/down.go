package natsd

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"syscall"

	"github.com/nats-io/nats-server/v2/server"
)

// Route returns the address at which the other servers of the cluster reach this one. It is empty for a single server,
// or if the server listens on all addresses and none of its routes names one of them.
func (s *Server) Route(ctx context.Context) string {
	bound := s.srv().ClusterAddr()
	if bound == nil {
		return ""
	}
	if !bound.IP.IsUnspecified() {
		return bound.String()
	}
	own, _ := net.InterfaceAddrs() // without them nothing matches
	for _, route := range s.cfg.Cluster.Routes {
		host, _, _ := net.SplitHostPort(route)
		addresses, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", host) // a name that does not resolve is another node's
		for _, address := range addresses {
			address = address.Unmap()
			isOwn := func(a net.Addr) bool {
				prefix, err := netip.ParsePrefix(a.String())
				return err == nil && prefix.Addr() == address
			}
			if !address.IsLoopback() && slices.ContainsFunc(own, isOwn) {
				return netip.AddrPortFrom(address, bound.AddrPort().Port()).String()
			}
		}
	}
	return ""
}

// OthersDown reports whether every other member refuses connections at its route, which a frozen or partitioned server
// does not. It dials only while no route is connected, so it hardly ever disturbs a running server.
func (s *Server) OthersDown(ctx context.Context, route func(name string) string) bool {
	if s.srv().NumRoutes() > 0 {
		return false
	}
	names, known := s.otherMembers()
	return known && !slices.ContainsFunc(names, func(name string) bool { return !refuses(ctx, route(name)) })
}

// otherMembers names the other servers that have a vote in the cluster, connected or not.
func (s *Server) otherMembers() (names []string, all bool) {
	const metaGroup = "_meta_"
	accounts := s.srv().Raftz(&server.RaftzOptions{GroupFilter: metaGroup})
	if accounts == nil {
		return nil, false
	}
	for _, groups := range *accounts {
		meta := groups[metaGroup]
		for id, peer := range meta.Peers {
			if id != meta.ID {
				names = append(names, peer.Name)
			}
		}
		return names, len(names) > 0 && len(names) >= meta.Size-1
	}
	return nil, false
}

func refuses(ctx context.Context, address string) bool {
	if address == "" {
		return false
	}
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err == nil {
		_ = conn.Close() // nothing was sent
	}
	return errors.Is(err, syscall.ECONNREFUSED)
}
