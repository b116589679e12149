package kvmsetup

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// replacementFile exists at the survivor from before the first change of `pair --replace` until after its last.
const replacementFile = settingsFolder + "/replacement.json"

// replacement is what the survivor knew of a lost site. A run that is interrupted has removed some of that.
type replacement struct {
	Site string `json:"site"` // the name
	// Pools are those that it shared.
	Pools []string `json:"pools"`
	// URLs are the addresses at which the running gateway looks for it.
	URLs []string `json:"urls"`
}

// lostSite returns what the site s knows of a lost site: an earlier site that had other's name but another UUID, as
// before a reinstallation of that host. It returns nil if s knows of none, and has no unfinished replacement of one.
func (s site) lostSite(ctx context.Context, other identity) (*replacement, error) {
	var begun *replacement                                    // by an interrupted run
	if s.do(ctx, "test", "!", "-e", replacementFile) != nil { // the file may exist
		r := s.run(ctx, "", "cat", replacementFile)
		if err := s.failure(r); err != nil {
			return nil, err
		}
		if err := decode(r.out, &begun); err != nil {
			return nil, fmt.Errorf("at %s: %s is damaged (%w): remove it", s.label, replacementFile, err)
		}
	}
	key, err := s.gatewayStore().find(ctx, other.Name)
	return findLost(other, s.peers, key, begun), err
}

// findLost looks for traces of a lost site, which had other's name but another UUID. It checks a site's peers, and key,
// the context of that name at the site's gateway. begun is the replacement that an interrupted run has recorded, or
// nil. The result describes the lost site, and is nil if there is nothing to replace.
func findLost(other identity, peers []peer, key storedContext, begun *replacement) *replacement {
	lost := replacement{Site: other.Name, URLs: key.URLs}
	resumed := begun != nil && begun.Site == other.Name
	if resumed {
		lost = *begun
	}
	for _, p := range peers {
		if p.isEarlier(other) && !slices.Contains(lost.Pools, p.Pool) {
			lost.Pools = append(lost.Pools, p.Pool)
		}
	}
	if resumed || len(lost.Pools) > 0 || key.isOfAnother(other) {
		return &lost
	}
	return nil
}

// isEarlier reports whether the peer has a site's name, but is not that site.
func (p peer) isEarlier(than identity) bool { return p.Name == than.Name && p.UUID != than.UUID }

// succession is a host that has outlived the other, and the one that takes the other's place.
type succession struct {
	survivor, successor site
	lost                replacement
}

// findSuccession finds out whether one of two hosts was reinstalled. The other site, the survivor, then still knows an
// earlier site that had the reinstalled site's name. The result says which site is which, and is nil if neither knows
// such a site.
func findSuccession(ctx context.Context, here, there site) (found *succession, _ error) {
	for _, sides := range [][2]site{{here, there}, {there, here}} {
		survivor, successor := sides[0], sides[1]
		lost, err := survivor.lostSite(ctx, successor.identity)
		switch {
		case err != nil:
			return nil, err
		case lost != nil && found != nil:
			return nil, fmt.Errorf("%s and %s were each paired with another site of the other's name: if one of them is a machine that was replaced, "+
				"wipe it, or keep it off the network", here.Name, there.Name)
		case lost != nil:
			found = &succession{survivor: survivor, successor: successor, lost: *lost}
		}
	}
	return found, nil
}

// refuseLostSite fails if one of two sites was paired with an earlier site of the other's name, as before a
// reinstallation. A plain `pair` must not mistake the new site for the old, so the error points to `pair --replace`.
func refuseLostSite(ctx context.Context, pool string, here, there site) error {
	found, err := findSuccession(ctx, here, there)
	if found == nil {
		return err
	}
	return fmt.Errorf("%s was paired with another site called %s, as before a reinstallation. If that one is gone for good, run: %s",
		found.survivor.Name, found.successor.Name, prose.Words(program, "pair", "--replace", pool, there.login))
}

// replace implements `tidemark-kvm-setup pair --replace`. One of this host and the host at an ssh login was
// reinstalled, and its new site takes the place of the lost site of the same name. If the two are paired already,
// replace only repeats the checks.
func (s setup) replace(ctx context.Context, pool, login string) error {
	here, there, err := s.meet(ctx, pool, login)
	if err != nil {
		return err
	}
	found, err := findSuccession(ctx, here, there)
	switch {
	case err != nil:
		return err
	case found != nil:
		err = s.succeed(ctx, pool, *found)
	case here.shares(pool, there.identity) && there.shares(pool, here.identity):
		err = s.confirmPair(ctx, pool, here, there)
	default:
		err = fmt.Errorf("neither %s nor %s knows a lost site of the other's name. To pair them, run at the standby, without --replace: %s",
			here.Name, there.Name, prose.Words(program, "pair", pool, "root@HOST"))
	}
	if err != nil {
		return err
	}
	return s.renewContexts(ctx, here, there)
}

// confirmPair repeats the checks for hosts that have nothing left to replace.
func (s setup) confirmPair(ctx context.Context, pool string, here, there site) error {
	if err := checkFollows(ctx, pool, here, there); err != nil {
		return err
	}
	s.sayf("%s and %s are paired already", here.Name, there.Name)
	for _, at := range []site{there, here} {
		if err := equipGateway(ctx, at, there, here); err != nil {
			return err
		}
		s.sayf(gatewayKnowsBoth, at.Name)
	}
	return nil
}

// renewContexts makes root's stored context at each host lead to the other host's present site, after one host was
// reinstalled. Root here gets a context with the ssh login of this command. At the other host, only an existing context
// over ssh is renewed, with the login that it already has.
func (s setup) renewContexts(ctx context.Context, here, there site) error {
	// The argument true lets reach replace a context that still leads to the lost site.
	if err := s.reach(ctx, here, there, there.login, true); err != nil {
		return err
	}
	root, err := there.rootStore(ctx)
	if err != nil {
		return err
	}
	back, err := root.find(ctx, here.Name)
	switch {
	case err != nil:
		return err
	case back.SSH != "":
		return s.reach(ctx, there, here, back.SSH, true)
	case back.isOfAnother(here.identity):
		s.warnf("root's context %s at %s is still the lost site's. Replace it there, as with: %s",
			here.Name, there.Name, hints.Command("context", "add", here.Name, "--ssh", "root@HOST", "--force"))
	}
	return nil
}

// succeed pairs the surviving site with the successor, the reinstalled site that has the lost site's name. It checks
// that the lost site is silent, and that the survivor has taken over its directories. It then removes the lost site's
// peers and keys, makes the successor follow the pools, and sets up both gateways. It removes no directory and no
// replica.
func (s setup) succeed(ctx context.Context, pool string, r succession) error {
	if !slices.Contains(r.lost.Pools, pool) {
		if err := r.survivor.do(ctx, atSite("mirror", "peer", "list", pool)...); err != nil { // a misspelt pool must not be recorded
			return err
		}
		r.lost.Pools = append(r.lost.Pools, pool)
	}
	slices.Sort(r.lost.Pools)
	if err := r.checkSilent(ctx); err != nil {
		return err
	}
	kept, err := r.checkReplicas(ctx)
	if err != nil {
		return err
	}

	if err := r.record(ctx); err != nil { // from here on, a second run finishes the work
		return err
	}
	if err := r.giveUpLost(ctx); err != nil {
		return err
	}
	s.sayf("%s has given up the lost site %s, and revoked its gateway's keys", r.survivor.Name, r.lost.Site)
	s.warnf("if the old machine returns, it runs its guests a second time: wipe it, or keep it off the network")
	if len(kept) > 0 {
		s.warnf("%s keeps these replicas, which cannot be promoted: %s", r.survivor.Name, strings.Join(kept, ", "))
	}

	for _, pool := range r.lost.Pools {
		if err := s.follow(ctx, pool, r.successor, r.survivor); err != nil {
			return err
		}
	}
	if err := equipGateway(ctx, r.successor, r.survivor, r.successor); err != nil {
		return err
	}
	s.sayf(gatewayKnowsBoth, r.successor.Name)
	if err := s.equipForDrills(ctx, r.successor); err != nil {
		return err
	}
	if err := s.renewGateway(ctx, r); err != nil {
		return err
	}
	return r.survivor.do(ctx, "rm", "-f", replacementFile)
}

// lostPeers returns the survivor's peers that are the lost site.
func (r succession) lostPeers() []peer {
	return slices.DeleteFunc(slices.Clone(r.survivor.peers), func(p peer) bool { return !p.isEarlier(r.successor.identity) })
}

// checkSilent fails if the site that is supposed to be lost still answers the surviving site. The reinstalled site
// cannot be mistaken for it, even at the same address, because it has another authority.
func (r succession) checkSilent(ctx context.Context) error {
	for _, p := range r.lostPeers() {
		silence, err := r.survivor.askPeer(ctx, p.Pool, p.Name)
		if err != nil {
			return err
		}
		if silence == "" {
			return fmt.Errorf("the site %s that %s is paired with (%s) still answers, so it is not lost. Check the login; to replace that site, "+
				"move its guests away and shut it down first", p.Name, r.survivor.Name, p.UUID)
		}
	}
	return nil
}

// directory is a line of `mirror status`.
type directory struct {
	Name         string               `json:"directory"`
	Role         events.Role          `json:"role"`
	Primary      string               `json:"primary"`
	Unpromotable bool                 `json:"unpromotable"`
	Ended        *events.DirectoryEnd `json:"ended"`
}

// orphans returns the names of the replicas whose primary was at the site named lost, or is unknown. It leaves out
// ended replicas, and divides the rest by whether they can be promoted.
func orphans(all []directory, lost string) (promotable, others []string) {
	for _, d := range all {
		ofOtherPrimary := d.Primary != "" && d.Primary != lost
		switch {
		case d.Role == events.Master, d.Ended != nil, ofOtherPrimary:
		case d.Unpromotable:
			others = append(others, d.Name)
		default:
			promotable = append(promotable, d.Name)
		}
	}
	return promotable, others
}

// checkReplicas fails if the surviving site still has replicas of the lost site's directories that it could promote.
// The error names the fail-over to run first. kept lists the replicas that cannot be promoted, and so stay as they are.
func (r succession) checkReplicas(ctx context.Context) (kept []string, _ error) {
	var waiting, commands []string
	for _, pool := range r.lost.Pools {
		// If the reinstalled site is a peer already, an earlier run has checked this pool. The lost site's name now means
		// the reinstalled site there, so replicas of that site would be mistaken for replicas of the lost one.
		if r.survivor.shares(pool, r.successor.identity) {
			continue
		}
		var all []directory
		if err := r.survivor.query(ctx, &all, atSite("mirror", "status", pool)...); err != nil {
			return nil, err
		}
		promotable, others := orphans(all, r.lost.Site)
		kept = append(kept, others...)
		if len(promotable) > 0 {
			waiting = append(waiting, promotable...)
			commands = append(commands, r.failover(ctx, pool))
		}
	}
	if len(waiting) > 0 {
		return nil, fmt.Errorf("%s has not taken over %s from the lost site %s. First run at %s: %s",
			r.survivor.Name, strings.Join(waiting, ", "), r.lost.Site, r.survivor.Name, strings.Join(commands, " && "))
	}
	return kept, nil
}

// failover returns the command line for a forced fail-over of a pool, as advice. It uses the plan that the KVM guide
// has the operator write, if the surviving host has that file.
func (r succession) failover(ctx context.Context, pool string) string {
	if plan := plansFolder + "/" + pool + ".toml"; r.survivor.do(ctx, "test", "-e", plan) == nil {
		return hints.Command("failover", "--force", "--plan", plan).String()
	}
	return hints.Command("failover", "--force", pool).String()
}

// record durably stores what is known of the lost site in [replacementFile] at the surviving host, so that a second run
// can finish an interrupted replacement. It uses only dd, mv and sync, because the set-up has no step for
// this.
func (r succession) record(ctx context.Context) error {
	const draft = replacementFile + ".new"
	text, _ := json.Marshal(r.lost) // strings always encode
	written := r.survivor.run(ctx, string(text)+"\n", "dd", "of="+draft, "conv=fsync")
	if err := r.survivor.failure(written); err != nil {
		return err
	}
	if err := r.survivor.do(ctx, "mv", draft, replacementFile); err != nil {
		return err
	}
	return r.survivor.do(ctx, "sync", settingsFolder)
}

// giveUpLost makes the surviving site remove the lost site as a peer, and revoke the keys of the lost site's gateway.
// The reinstalled site has the same name, and an earlier run may have added it already. So peers are told apart by
// UUID, and keys by their public half.
func (r succession) giveUpLost(ctx context.Context) error {
	for _, p := range r.lostPeers() {
		if err := r.survivor.do(ctx, atSite("mirror", "peer", "remove", p.Pool, p.UUID)...); err != nil {
			return err
		}
	}

	successorKey, err := r.successorKey(ctx)
	if err != nil {
		return err
	}
	var all []api.AccessKey
	if err := r.survivor.query(ctx, &all, atSite("access", "list")...); err != nil {
		return err
	}
	for _, key := range all {
		if gatewayGrant(r.survivor, r.successor).isKeyName(key.Name) && key.Key != successorKey {
			err := r.survivor.query(ctx, new(any), atSite("access", "revoke", key.Name)...)
			if fault.Ignore(fault.NotFound, err) != nil {
				return err
			}
		}
	}
	return nil
}

// successorKey returns the public key with which the reinstalled host's gateway logs in at the surviving site, or "" if
// it has none yet.
func (r succession) successorKey(ctx context.Context) (string, error) {
	has, err := r.successor.gatewayStore().find(ctx, r.survivor.Name)
	if err != nil || has.Creds == "" {
		return "", err
	}
	var keys []api.AccessKey
	err = r.successor.query(ctx, &keys, "tidemark", "access", "key", has.Creds)
	return strings.Join(lists.Map(keys, func(k api.AccessKey) string { return k.Key }), ""), err
}

// renewGateway gives the surviving host's gateway and watcher a key for the reinstalled site. A running gateway reads a
// new key by itself, so it is restarted only if the site's address has changed.
func (s setup) renewGateway(ctx context.Context, r succession) error {
	if err := equipGateway(ctx, r.survivor, r.survivor, r.successor); err != nil {
		return err
	}
	now, err := r.survivor.gatewayStore().find(ctx, r.successor.Name)
	if err != nil {
		return err
	}
	if len(r.lost.URLs) > 0 && !slices.Equal(r.lost.URLs, now.URLs) {
		if err := r.survivor.restartGateway(ctx); err != nil {
			return err
		}
	}
	s.sayf(gatewayKnowsBoth, r.survivor.Name)
	return nil
}
