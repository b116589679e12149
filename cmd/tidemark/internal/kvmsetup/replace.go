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

// lostSite returns what a site knows of an earlier site with the other's name, or nil.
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

// findLost compares a site's identity with the peers and the gateway's context that have its name. It returns the
// replacement that is needed or has begun, or nil.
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

// findSuccession finds out which of two sites has outlived an earlier one of the other's name. It returns nil if neither
// has.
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

// refuseLostSite keeps the command pair from taking a reinstalled host for the one that it knows.
func refuseLostSite(ctx context.Context, pool string, here, there site) error {
	found, err := findSuccession(ctx, here, there)
	if found == nil {
		return err
	}
	return fmt.Errorf("%s was paired with another site called %s, as before a reinstallation. If that one is gone for good, run: %s",
		found.survivor.Name, found.successor.Name, hints.Words(program, "pair", "--replace", pool, there.login))
}

// replace is the command pair --replace.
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
			here.Name, there.Name, hints.Words(program, "pair", pool, "root@HOST"))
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

// renewContexts gives root here a context for the other host. Root there keeps its own login, if it has a context.
func (s setup) renewContexts(ctx context.Context, here, there site) error {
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

// succeed puts the successor in the place of the lost site. It removes no directory and no replica.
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

// checkSilent fails if the lost site answers the survivor. The successor cannot answer for it, even at its address,
// because it has another authority.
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

// orphans returns the replicas whose primary was the lost site, or may have been.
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

// checkReplicas fails if the survivor has not taken over what it could. It returns the replicas that it cannot promote.
func (r succession) checkReplicas(ctx context.Context) (kept []string, _ error) {
	var waiting, commands []string
	for _, pool := range r.lost.Pools {
		if r.survivor.shares(pool, r.successor.identity) { // an earlier run has checked it, and the name is the successor's now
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

// failover returns the forced fail-over of a pool, with the guide's plan if the survivor has that.
func (r succession) failover(ctx context.Context, pool string) string {
	if plan := plansFolder + "/" + pool + ".toml"; r.survivor.do(ctx, "test", "-e", plan) == nil {
		return hints.Command("failover", "--force", "--plan", plan)
	}
	return hints.Command("failover", "--force", pool)
}

// record stores the replacement at the survivor, with programs that every release's host has.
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

// giveUpLost removes the lost site's peers and its gateway's keys at the survivor. The successor's have the same names, so
// peers go by UUID, and keys by their public half.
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

// successorKey returns the public key with which the successor's gateway logs in at the survivor, or "".
func (r succession) successorKey(ctx context.Context) (string, error) {
	has, err := r.successor.gatewayStore().find(ctx, r.survivor.Name)
	if err != nil || has.Creds == "" {
		return "", err
	}
	var keys []api.AccessKey
	err = r.successor.query(ctx, &keys, "tidemark", "access", "key", has.Creds)
	return strings.Join(lists.Map(keys, func(k api.AccessKey) string { return k.Key }), ""), err
}

// renewGateway gives the successor's key to the survivor's gateway and watcher. A running gateway reads a new key by itself,
// and needs a restart only for a new address.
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
