package command

import (
	"context"

	"tidemark/events"
	"tidemark/internal/auth/grants"
	"tidemark/internal/proto/api"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

// accessInvite handles `access invite`: it records a key that may log in to the site, and replies with the site's
// identity and address. The NATS servers admit the key once they have read the fact, which may be after the reply.
func (c *Commands) accessInvite(ctx context.Context, r api.InviteRequest) (api.InviteReply, error) {
	var reply api.InviteReply
	if err := c.stateLog.CatchUp(ctx, c.timeouts.Quorum, events.StreamInstances); err != nil { // for the nodes' addresses
		return reply, err
	}
	_, err := c.stateLog.Change(ctx, "invite a key", events.StreamPools, func(st *state.State) (events.Fact, error) {
		f, err := st.Invited.Invite(r, statelog.Now())
		if err != nil {
			return nil, err
		}
		id := st.Identity(c.node.Site)
		reply = api.InviteReply{AccessKey: grants.Describe(*f), Site: id.Name, UUID: id.UUID}
		return f, nil
	})
	if err != nil {
		return api.InviteReply{}, err
	}
	c.log.Info("a key was invited", "name", reply.Name, "role", reply.Role, "key", reply.Key)
	reply.Endpoint = c.stateLog.Endpoint(c.node)
	return reply, nil
}

func (c *Commands) accessList(ctx context.Context, _ api.Nothing) ([]api.AccessKey, error) {
	return statelog.QueryOrStale(ctx, c.stateLog, func(st *state.State, _ bool) ([]api.AccessKey, error) {
		return st.Invited.List(), nil
	})
}

func (c *Commands) accessRevoke(ctx context.Context, r api.RevokeRequest) (api.AccessKey, error) {
	var was events.KeyInvited
	_, err := c.stateLog.Change(ctx, "revoke a key", events.StreamPools, func(st *state.State) (_ events.Fact, err error) {
		if was, err = st.Invited.Revocable(r); err != nil {
			return nil, err
		}
		return &events.KeyRevoked{Name: was.Name, Key: was.Key, At: statelog.Now()}, nil
	})
	if err != nil {
		return api.AccessKey{}, err
	}
	c.log.Info("a key was revoked", "name", was.Name, "role", was.Role, "key", was.Key)
	return grants.Describe(was), nil
}
