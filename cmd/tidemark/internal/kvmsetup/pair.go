package kvmsetup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/auth/grants"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

const plansFolder = settingsFolder + "/plans"

// pair implements `tidemark-kvm-setup pair` without --replace. It makes this host's site follow a pool of the host at
// an ssh login, and starts both hosts' gateways with keys for both sites. It also gives root here a key for drills, and
// a context for the other site.
func (s setup) pair(ctx context.Context, pool, login string) error {
	here, there, err := s.meet(ctx, pool, login)
	if err != nil {
		return err
	}
	if err := refuseLostSite(ctx, pool, here, there); err != nil {
		return err
	}
	if err := there.createPool(ctx, pool); err != nil {
		return err
	}
	if err := s.follow(ctx, pool, here, there); err != nil {
		return err
	}
	for _, at := range []site{there, here} {
		if err := equipGateway(ctx, at, there, here); err != nil {
			return err
		}
		s.sayf(gatewayKnowsBoth, at.Name)
	}
	if err := s.equipForDrills(ctx, here); err != nil {
		return err
	}
	// The argument false keeps an existing context, even if it is for an earlier site of the same name.
	return s.reach(ctx, here, there, login, false)
}

// meet validates the pool's name, and reads the status of two sites: this host's, and that of the host at an ssh login.
// It fails unless both run, under different names.
func (s setup) meet(ctx context.Context, pool, login string) (here, there site, _ error) {
	if err := events.CheckName(pool); err != nil {
		return here, there, fmt.Errorf("pool: %w", err)
	}
	other, err := s.there(login)
	if err != nil {
		return here, there, err
	}
	if here, err = s.here().site(ctx); err != nil {
		return here, there, fmt.Errorf("run 'tidemark-kvm-setup site' at this host first (%w)", err)
	}
	if there, err = other.site(ctx); err != nil {
		s.warnf("%v", err) // ssh may need several lines, as for a changed host key
		return here, there, fmt.Errorf("'%s' must log in as root, at a host that has run 'tidemark-kvm-setup site'", other.sshCommand)
	}
	if here.Name == there.Name {
		return here, there, fmt.Errorf("both sites are called %s: name the other host", here.Name)
	}
	return here, there, nil
}

func (h host) createPool(ctx context.Context, pool string) error {
	return fault.Ignore(fault.Exists, h.query(ctx, new(any), atSite("pool", "create", pool)...))
}

// follow makes two sites peers of a pool that the source has, and lets the follower copy it.
func (s setup) follow(ctx context.Context, pool string, follower, source site) error {
	if !follower.shares(pool, source.identity) || !source.shares(pool, follower.identity) {
		var created struct {
			Token string `json:"token"`
		}
		if err := source.query(ctx, &created, atSite("mirror", "peer", "create-token", pool, "--expires", "1h")...); err != nil {
			return err
		}
		imported := follower.run(ctx, created.Token+"\n", atSite("mirror", "peer", "import-token", pool)...)
		if err := follower.failure(imported); err != nil {
			return err
		}
	}

	if err := follower.do(ctx, atSite("mirror", "add", pool+"/...")...); err != nil {
		return err
	}
	if err := checkFollows(ctx, pool, follower, source); err != nil {
		return fmt.Errorf("%s does not follow pool %s of %s: %w", follower.Name, pool, source.Name, err)
	}
	s.sayf("%s follows pool %s of %s", follower.Name, pool, source.Name)

	// Turn automatic resyncs on at both sites, because after a fail-over the source has the replicas. A failure is only a
	// warning, because the guests are protected without it.
	for _, at := range []site{source, follower} {
		if err := at.resyncByDefault(ctx, pool); err != nil {
			s.warnf("%s: %v", program, err)
			s.warnf("replicas at %s will not catch up by themselves after a long outage: fix that, and run this again", at.Name)
		}
	}
	return nil
}

// checkFollows fails unless each site has the other's identity as a peer, and the source answers the follower now.
func checkFollows(ctx context.Context, pool string, follower, source site) error {
	for _, sides := range [][2]site{{follower, source}, {source, follower}} {
		own, other := sides[0], sides[1]
		now, err := own.site(ctx)
		if err != nil {
			return err
		}
		if !now.shares(pool, other.identity) {
			return fmt.Errorf("%s lacks the peer %s (%s)", now.Name, other.Name, other.UUID)
		}
	}
	silence, err := follower.askPeer(ctx, pool, source.Name)
	if err == nil && silence != "" {
		return errors.New(silence)
	}
	return err
}

// askPeer has the site ask its peer of that name for a pool's directories. It returns why the peer does not answer, or "".
func (s site) askPeer(ctx context.Context, pool, name string) (silence string, _ error) {
	var available []api.AvailableDirectory
	err := s.query(ctx, &available, atSite("mirror", "available", pool)...)
	silent, _ := lists.Find(available, func(d api.AvailableDirectory) bool { return d.Directory == "" && d.Site == name })
	return silent.Error.String(), err
}

// resyncByDefault turns automatic resyncs on for a pool's replicas. It does nothing if the pool's defaults already have
// a value for that setting, so that repeating the set-up does not undo what an operator has chosen since.
func (h host) resyncByDefault(ctx context.Context, pool string) error {
	var defaults []map[string]json.RawMessage
	_ = h.query(ctx, &defaults, atSite("mirror", "defaults", "list", pool)...) // the next command fails too, and says why
	if slices.ContainsFunc(defaults, func(tree map[string]json.RawMessage) bool { return tree["auto_resync"] != nil }) {
		return nil
	}
	return h.do(ctx, atSite("mirror", "set", pool+"/...", "--auto-resync", "--also-new")...)
}

const gatewayKnowsBoth = "the gateway at %s knows both sites"

// equipGateway gives the gateway at one host a working key for each of the sites, and makes sure that the gateway runs.
func equipGateway(ctx context.Context, at site, sites ...site) error {
	for _, of := range sites {
		if err := at.gatewayStore().ensure(ctx, gatewayGrant(of, at)); err != nil {
			return err
		}
	}
	names := lists.Map(sites, func(s site) string { return s.Name })
	slices.Sort(names)
	if err := at.step(ctx, "", stepStartGateway, strings.Join(names, ",")); err != nil {
		return err
	}
	if !at.isActive(ctx, gatewayUnit) {
		return fmt.Errorf("the gateway at %s does not run: see journalctl -u %s there", at.Name, gatewayUnit)
	}
	return nil
}

// equipForDrills gives root at a host a key for drills, and creates the folder for plans.
func (s setup) equipForDrills(ctx context.Context, at site) error {
	root, err := at.rootStore(ctx)
	if err != nil {
		return err
	}
	if err := root.ensure(ctx, grant{of: at, role: grants.RoleDrill, holder: "drill", context: "drill"}); err != nil {
		return err
	}
	if err := at.do(ctx, "mkdir", "-p", plansFolder); err != nil {
		return err
	}
	s.sayf("%s has a key for drills", at.Name)
	return nil
}

// reach gives root at one host (from) a stored context that reaches the other site (to) through an ssh login. An
// existing context of that name stays, unless renew is set and the context is for an earlier site of the same name. If
// the context does not work, reach only warns: the guests are protected without it, and it cannot work with an ssh
// login that needs a password.
func (s setup) reach(ctx context.Context, from, to site, login string, renew bool) error {
	root, err := from.rootStore(ctx)
	if err != nil {
		return err
	}
	has, err := root.find(ctx, to.Name)
	if err != nil {
		return err
	}

	add := []string{"context", "add", to.Name, "--ssh", login}
	if has.Name != "" {
		add = append(add, "--force")
	}
	if has.Name == "" || (renew && has.isOfAnother(to.identity)) {
		err = root.do(ctx, root.command(add...)...)
	}
	if err == nil {
		err = root.checkReaches(ctx, to.identity)
	}
	if err != nil {
		s.warnf("%s: %v", program, err)
		s.warnf("before a planned move or a fail-back, mend that, and run%s: %s", from.where(), hints.Command(add...))
		return nil
	}
	s.sayf("%s reaches %s with the context %s", from.Name, to.Name, to.Name)
	return nil
}

// checkReaches fails unless the stored context that is named after the site to really leads to that site, and can log
// in there.
func (st store) checkReaches(ctx context.Context, to identity) error {
	has, err := st.find(ctx, to.Name)
	if err != nil {
		return err
	}
	if has.isOfAnother(to) {
		return fmt.Errorf("at %s: the context %s is for another site (%s)", st.label, to.Name, has.SiteUUID)
	}
	return st.logIn(ctx, to.Name)
}

// where names the other host in advice.
func (s site) where() string {
	if s.login == "" {
		return ""
	}
	return " at " + s.Name
}
