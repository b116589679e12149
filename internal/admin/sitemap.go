package admin

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/overview"
)

// SiteMap returns policy's map of the site. If no policy service runs, it reads the control streams instead.
func (c *Client) SiteMap(ctx context.Context) (overview.Map, error) {
	b, err := c.Connect()
	if err != nil {
		return overview.Map{}, err
	}
	m, err := overview.FetchMap(ctx, b.Conn())
	if err != nil {
		return c.mapWithoutPolicy(ctx, err)
	}
	return m, nil
}

// mapWithoutPolicy handles err, the error of a request for the site's map. If err means that no policy service runs, it
// derives the map from the control streams. Otherwise it returns err with an explanation.
func (c *Client) mapWithoutPolicy(ctx context.Context, err error) (overview.Map, error) {
	if err = c.policyError(ctx, api.SiteInfo, err); !rpc.IsNoResponder(err) {
		return overview.Map{}, err
	}
	return c.readMap(ctx, err)
}

// readMap derives the map of the site (its pools, peers and directories) from the control streams, for when the policy
// service does not answer. If the streams are unreadable, it returns policyErr, the error of the request to that
// service.
func (c *Client) readMap(ctx context.Context, policyErr error) (overview.Map, error) {
	state, err := c.readState(ctx, policyErr)
	if err != nil {
		return overview.Map{}, err
	}
	m := overview.Map{Site: state.SiteInfo(), Pools: state.PoolList()}
	for _, p := range m.Pools {
		peers, err := state.PeerList(p.Pool)
		if err != nil {
			return m, err
		}
		m.Peers = append(m.Peers, overview.PeersOf(p.Pool, peers)...)
	}
	m.Directories, err = state.DirectoryList("", events.InstantOf(time.Now()))
	return m, err
}

// readState computes the site's state by folding the control streams, for when the policy service does not answer. It
// sets c.fromLog to record that. If the streams cannot be read, it returns policyErr, the error of the request to that
// service.
func (c *Client) readState(ctx context.Context, policyErr error) (api.SiteState, error) {
	b, err := c.Connect()
	if err != nil {
		return nil, err
	}
	if err := c.withheldVote(ctx, b.Conn()); err != nil {
		return nil, fault.New(fault.CodeOf(policyErr), "the site has no quorum: %w", err)
	}
	if c.cfg.ReadState == nil {
		return nil, policyErr
	}
	state, err := c.cfg.ReadState(ctx, b)
	if err != nil {
		return nil, policyErr
	}
	c.fromLog = true
	return state, nil
}

// withheldVote returns an error, with advice for the operator, if the site's cluster is stuck because one of its
// embedded NATS servers refuses to vote in elections. No service can run in that state.
func (c *Client) withheldVote(ctx context.Context, nc *nats.Conn) error {
	if !strings.HasPrefix(nc.ConnectedClusterName(), events.EmbeddedCluster) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, c.cfg.Timeouts.Details)
	defer cancel()
	// A failure of this request is ignored. The caller then only reports a vaguer error.
	servers, _ := api.ServerList.Call(ctx, api.ToSite(nc), api.ServerListRequest{Troubles: true})
	for _, t := range servers.Troubles {
		if t.Advice != "" {
			return fmt.Errorf("node %s does not vote: %s. To go on, %s", t.Node, t.Withheld, t.Advice)
		}
	}
	return nil
}

// Instances lists the running services. If no policy service runs, it reads the control streams instead.
func (c *Client) Instances(ctx context.Context) ([]api.Instance, error) {
	site, err := api.SiteInfo.Call(ctx, c, api.Nothing{})
	if !rpc.IsNoResponder(err) {
		return site.Instances, err
	}
	state, err := c.readState(ctx, err)
	if err != nil {
		return nil, err
	}
	return state.SiteInfo().Instances, nil
}

// ListDirectories lists the site's directories. If no policy service runs, it reads the control streams instead.
func (c *Client) ListDirectories(ctx context.Context, filter api.PoolFilter) ([]api.Directory, error) {
	all, err := api.DirectoryList.Call(ctx, c, filter)
	if !rpc.IsNoResponder(err) {
		return all, err
	}
	state, err := c.readState(ctx, err)
	if err != nil {
		return nil, err
	}
	return state.DirectoryList(filter.Pool, events.InstantOf(time.Now()))
}

// Contacts returns the state of the contacts between the site and its peers. It returns the zero value if the request
// fails.
func (c *Client) Contacts(ctx context.Context) api.Contacts {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.Timeouts.Details)
	defer cancel()
	known, _ := api.PeerContacts.Call(ctx, c, api.Nothing{}) // best effort: the rest of the output must not wait for it
	return known
}

// EnsureDirectory creates a directory unless it exists.
func (c *Client) EnsureDirectory(ctx context.Context, name events.DirectoryName) error {
	_, err := c.ResolveOrCreate(ctx, name)
	return err
}

// SiteNames maps the UUIDs of this site and of a pool's peers to their names. It is empty if the site does not answer.
func (c *Client) SiteNames(ctx context.Context, pool string) map[string]string {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.Timeouts.Details)
	defer cancel()
	names := map[string]string{}
	peers, _ := api.PeerList.Call(ctx, c, api.Pool{Pool: pool}) // the caller shows UUIDs instead
	for _, p := range peers {
		names[p.Peer] = PeerName(p, peers)
	}
	if site, err := api.SiteInfo.Call(ctx, c, api.Nothing{}); err == nil {
		names[site.UUID] = site.Name
	}
	return names
}

// PeerName returns a peer's site name. It adds the UUID only if another peer has the same name.
func PeerName(p api.Peer, all []api.Peer) string {
	for _, other := range all {
		if other.Site == p.Site && other.Peer != p.Peer {
			return p.Site + " (" + p.Peer + ")"
		}
	}
	return p.Site
}
