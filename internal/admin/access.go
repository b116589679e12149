package admin

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/auth/grants"
	"tidemark/internal/auth/invite"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/textfile"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/bus"
)

// Invitation is a key that the site admits, with the token that holds its seed.
type Invitation struct {
	api.AccessKey
	Token invite.Token
	Line  invite.Secret // the encoded token
	// Failures say why the token did not work at some of its addresses, and what to do.
	Failures []string
}

// Invite generates a key with a role and a name, has the site admit it, and packs it into a token. It calls deliver
// once a test connection with the token has succeeded. If the test or deliver fails, Invite revokes the key.
func (c *Client) Invite(ctx context.Context, role, name string, deliver func(Invitation) error) error {
	if err := grants.CheckInvitation(role, name); err != nil {
		return err
	}
	key, err := keys.New()
	if err != nil {
		return err
	}
	reply, err := api.AccessInvite.Call(ctx, c, api.InviteRequest{Role: role, Name: name, Key: key.Public()})
	if err != nil {
		return err
	}
	invitation, err := c.invitation(reply, key)
	if err == nil {
		invitation.Failures, err = c.awaitToken(ctx, invitation)
	}
	if err == nil {
		err = deliver(invitation)
	}
	if err == nil {
		return nil
	}

	// The site admits a key that the caller has not received.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), c.cfg.Timeouts.Settle)
	defer cancel()
	if otherErr := api.AccessRevoke.Do(ctx, c, api.RevokeRequest{Name: reply.Name}); otherErr != nil {
		return prose.Errorf("%w; remove the unused key with `%s`", err, hints.Command("access", "revoke", reply.Name))
	}
	return fmt.Errorf("%w; the key %s was revoked", err, reply.Name)
}

// invitation builds the token with which an invited client connects: the site's addresses, its certificate authority
// and the seed (private part) of the new key. If the site requires no keys, the token has no seed, because even such a
// NATS server refuses a key that it does not know.
func (c *Client) invitation(r api.InviteReply, key *keys.Key) (Invitation, error) {
	t := invite.Token{Site: r.Site, UUID: r.UUID, Role: r.Role, Name: r.Name, Authority: r.Endpoint.Authority}
	for address := range strings.SplitSeq(r.Endpoint.URL, ",") {
		if address = strings.TrimSpace(address); invite.IsURL(address) {
			t.URLs = append(t.URLs, address)
		}
	}
	if len(t.URLs) == 0 {
		t.URLs = []string{c.connectedURL()}
	}
	state, tlsErr := c.bus.Conn().TLSConnectionState()
	if tlsErr == nil && t.Authority == "" && c.cfg.CA != "" { // the token then carries the authority that this client trusts
		var err error
		if t.Authority, err = authorityIn(c.cfg.CA, state); err != nil {
			return Invitation{}, fault.New(fault.Usage, "--nats-ca: %w", err)
		}
	}
	if r.Endpoint.Auth {
		seed, err := key.Seed()
		if err != nil {
			return Invitation{}, fmt.Errorf("read the new key: %w", err)
		}
		t.Seed = invite.Secret(seed)
	}
	line, err := t.Encode()
	return Invitation{AccessKey: r.AccessKey, Token: t, Line: invite.Secret(line)}, err
}

// connectedURL returns the address of the server that the client is connected to, without a password.
func (c *Client) connectedURL() string {
	u, err := url.Parse(c.bus.Conn().ConnectedUrl())
	if err != nil {
		return ""
	}
	u.User = nil
	return u.String()
}

// authorityBytesMax bounds a file of authorities that a token carries whole.
const authorityBytesMax = 16 << 10

// authorityIn returns the certificates in a PEM file, without the private key that the file may also hold. If the file
// is long, such as a system's bundle, it returns only the certificate authority that verified the TLS connection
// described by state.
func authorityIn(file string, state tls.ConnectionState) (string, error) {
	f, err := os.Open(file)
	if err != nil {
		return "", err
	}
	defer func() { _ = f.Close() }() // only read
	text, err := io.ReadAll(io.LimitReader(textfile.NewReader(f), authorityBytesMax+1))
	if err != nil {
		return "", err
	}
	const kind = "CERTIFICATE"
	if len(text) > authorityBytesMax && len(state.VerifiedChains) > 0 {
		chain := state.VerifiedChains[0]
		return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: chain[len(chain)-1].Raw})), nil
	}
	var all []byte
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == kind {
			all = append(all, pem.EncodeToMemory(block)...)
		}
	}
	return string(all), nil
}

// awaitToken tests an invitation's token by connecting to each of the token's addresses, and waits while a server still
// refuses the new key. It returns a message for each address at which the token does not work. That may be all
// addresses, for example if they are reachable only from the far side of an address translation. The key must then work
// at the address that this client is connected to, or awaitToken fails.
func (c *Client) awaitToken(ctx context.Context, in Invitation) (failures []string, err error) {
	options, err := tokenOptions(in.Token)
	if err != nil {
		return nil, err
	}
	// A server logs each refused connection as an error. So before connecting, wait until the servers report
	// that they admit the key.
	settle, cancel := context.WithTimeout(ctx, c.cfg.Timeouts.Settle)
	defer cancel()
	_ = c.awaitServers(settle, in.Key, true, nil) // the connections below are the real test

	results := make([]error, len(in.Token.URLs))
	var attempts sync.WaitGroup
	for i, address := range in.Token.URLs {
		attempts.Go(func() { results[i] = awaitAdmission(ctx, address, options) })
	}
	attempts.Wait()
	if errors.Is(ctx.Err(), context.Canceled) {
		return nil, ctx.Err()
	}

	for i, err := range results {
		if err != nil {
			failures = append(failures, fmt.Sprintf("%s (%v): %s", in.Token.URLs[i], err, tokenRemedy(err)))
		}
	}
	if len(failures) < len(results) { // the token works at one address at least
		return failures, nil
	}
	switch err := awaitAdmission(ctx, c.connectedURL(), options); {
	case errors.Is(err, nats.ErrAuthorization):
		return nil, fault.New(fault.Timeout, "NATS at %s has not admitted the new key in time: an external server needs a running "+
			"`tidemark access users --follow`", c.connectedURL())
	case err != nil:
		return nil, fault.New(fault.Timeout, "the token does not work at %s (%w): %s", c.connectedURL(), err, tokenRemedy(err))
	}
	return failures, nil
}

// tokenRemedy says what to do about a connection that failed with a new token.
func tokenRemedy(err error) string {
	if errors.As(err, new(x509.UnknownAuthorityError)) {
		return "invite again with --nats-ca FILE, so that the token carries your certificate's authority"
	}
	return "is that node running, and its --advertise right?"
}

// tokenOptions returns the options of one attempt to connect to one server with nothing but a token.
func tokenOptions(t invite.Token) ([]nats.Option, error) {
	key, err := t.Key()
	if err != nil {
		return nil, err
	}
	options := append(key.Options(), nats.Name("tidemark invitation"), nats.NoReconnect(), nats.IgnoreDiscoveredServers())
	if pool := x509.NewCertPool(); pool.AppendCertsFromPEM([]byte(t.Authority)) {
		options = append(options, keys.Trusting(&tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS12}))
	}
	return options, nil
}

// awaitAdmission connects to a server, and tries again until ctx ends while the server refuses the key.
func awaitAdmission(ctx context.Context, address string, options []nats.Option) error {
	for {
		nc, err := bus.Reach(address, options...)
		if err == nil {
			nc.Close()
		}
		if !errors.Is(err, nats.ErrAuthorization) || !wait.Sleep(ctx, RetryDelay) {
			return err
		}
	}
}

// awaitServers waits until every NATS server that answers admits a public key. If admitted is false, it waits until none
// of them admits the key. external names the servers whose gates must answer.
func (c *Client) awaitServers(ctx context.Context, key string, admitted bool, external []string) error {
	var lagging error
	for {
		all, err := api.AccessAdmitted.Call(ctx, c.bus.Conn(), api.AdmittedRequest{Key: key})
		if err != nil {
			return cmp.Or(lagging, err)
		}
		if lagging = checkApplied(all, admitted, external); lagging == nil || !wait.Sleep(ctx, RetryDelay) {
			return lagging
		}
	}
}

// checkApplied returns an error unless the answers show that all servers admit a key, or that none does. external names
// the servers whose gates must be among them.
func checkApplied(all []api.Admitted, admitted bool, external []string) error {
	for _, a := range all {
		switch {
		case a.Admitted == admitted && !a.Pending:
		case a.Gate:
			return fault.New(fault.Timeout, "the NATS server %s has not loaded the users that its gate has written: see the logs of both",
				cmp.Or(a.Node, "of a gate"))
		default:
			return fault.New(fault.Timeout, "node %s has not applied that yet", a.Node)
		}
	}
	for _, server := range external {
		if !slices.ContainsFunc(all, func(a api.Admitted) bool { return a.Node == server }) {
			return fault.New(fault.Timeout, "the gate of the NATS server %s does not answer: start it (`tidemark access users --follow`), and it locks the key out", server)
		}
	}
	return nil
}

// externalServers returns the names of the site's NATS servers, if they are external and admit keys. Such a server
// admits the keys in its file, also after a restart, so one that is down counts too.
func (c *Client) externalServers(ctx context.Context) ([]string, error) {
	nc := c.bus.Conn()
	if nc.Opts.Nkey == "" || c.InEmbeddedCluster() {
		return nil, nil
	}
	if err := api.LogInfo.Do(ctx, api.ToSite(nc), api.Nothing{}); !rpc.IsNoResponder(err) {
		return nil, err
	}
	servers, err := c.bus.Servers(ctx, events.StreamPools)
	if err != nil {
		return nil, err
	}
	reports, err := api.AccessCompare.Call(ctx, nc, api.Nothing{})
	for _, r := range reports {
		servers = append(servers, r.NeedGates...)
	}
	return servers, err
}

// Revoke revokes an invited key, and waits until the NATS servers have locked it out.
func (c *Client) Revoke(ctx context.Context, name string) error {
	if err := grants.CheckKeyName(name); err != nil {
		return err
	}
	b, err := c.Connect()
	if err != nil {
		return err
	}
	was, err := api.AccessRevoke.Call(ctx, c, api.RevokeRequest{Name: name, Sender: b.Conn().Opts.Nkey})
	if err != nil {
		return err
	}
	external, err := c.externalServers(ctx)
	if err == nil {
		err = c.awaitServers(ctx, was.Key, false, external)
	}
	if err != nil {
		return fmt.Errorf("the key %s is revoked, but may still have access: %w", name, err)
	}
	return nil
}

// AccessKeys returns the invited keys, and then the built-in keys of the embedded NATS servers, each sorted by name.
func (c *Client) AccessKeys(ctx context.Context) ([]api.AccessKey, error) {
	invited, err := api.AccessList.Call(ctx, c, api.Nothing{})
	if err != nil {
		return nil, err
	}
	servers, err := api.AccessAdmitted.Call(ctx, c.bus.Conn(), api.AdmittedRequest{})
	if err != nil {
		return nil, err
	}
	var builtIn []api.AccessKey
	for _, s := range servers {
		builtIn = append(builtIn, s.BuiltIn...)
	}
	slices.SortFunc(builtIn, func(a, b api.AccessKey) int { return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Key, b.Key)) })
	return append(invited, slices.Compact(builtIn)...), nil
}

// RequiresNoKeys reports whether the site is known to admit clients without a key.
func (c *Client) RequiresNoKeys(ctx context.Context) bool {
	site, err := api.SiteInfo.Call(ctx, c, api.Nothing{})
	return err == nil && site.Endpoint.URL != "" && !site.Endpoint.Auth
}
