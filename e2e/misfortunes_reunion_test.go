package e2e_test

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// reunite brings back the sites whose history has diverged. Each keeps its data, reports the split, and gives the data
// up on request.
func (m *misfortunes) reunite() {
	m.t.Helper()
	diverged := m.divergedSites()
	if len(diverged) == 0 {
		return
	}
	m.mend()
	var histories []*refused
	for _, i := range diverged {
		m.giveUp(m.sites[i], m.apart[i])
		histories = append(histories, m.apart[i])
	}
	clear(m.apart)
	m.mend()
	for n, i := range diverged {
		m.awaitFollowing(m.primary, i, misfortuneDir)
		if histories[n].kept {
			m.verifyKept(m.sites[i], histories[n])
		}
	}
	m.excuse(append(diverged, m.primary)...)
}

// giveUp demotes a site whose history has diverged, if it is still a primary. Both sides report the split if any
// entries are refused. The site keeps all its data, and follows once it is told to give that up.
func (m *misfortunes) giveUp(s *site, r *refused) {
	m.t.Helper()
	if s.mirror(misfortuneDir).Role == "master" {
		r.whole = true
		m.verifyRefused(s, r)
		if r.entries > 0 {
			m.awaitSplit(s, r)
			m.awaitSplit(m.sites[m.primary], r)
		}
		s.must("mirror", "demote", misfortuneDir)
	}
	if now := m.awaitSplit(s, r); now.State == "replaying" {
		m.count["nothing to give up"]++
		return
	}
	m.verifyRefused(s, r)
	m.startOver(s, r)
}

// verifyRefused verifies a history that was cut off, at its site: everything that a former primary has acknowledged, or
// a prefix of it.
func (m *misfortunes) verifyRefused(s *site, r *refused) {
	m.t.Helper()
	result := r.checkImages(s)
	err := result.Prefix()
	if r.whole {
		err = result.Complete()
	}
	if err != nil {
		m.t.Fatalf("%s, which is apart: %v", s.name, err)
	}
}

// awaitSplit waits until a site reports that its history has diverged from another one, and where; or, if nothing is
// refused, until it follows.
func (m *misfortunes) awaitSplit(s *site, r *refused) mirrorState {
	m.t.Helper()
	var now mirrorState
	await(m.t, waitTimeout, s.name+" reports a split brain", func() (err error) {
		now, err = s.mirrorNow(misfortuneDir)
		switch {
		case err != nil:
			return err
		case now.State == "replaying" && r.entries == 0:
			return nil
		case now.State != "split_brain" || now.Split == nil:
			return fmt.Errorf("it is %s at %v: %s", now.State, now.Position, now.Error)
		}
		r, refused := r, now.Split.Ours
		if s == m.sites[m.primary] {
			// It shows one of several diverged sites, and each has its own share of the refused entries.
			shown := slices.IndexFunc(m.sites, func(other *site) bool { return other.name == now.Split.Peer })
			r, refused = cmp.Or(m.apart[shown], r), now.Split.Theirs
		}
		return unless(now.Split.Common == r.common && refused.Entries >= max(uint64(r.entries), r.said) && len(now.Split.Resolve) > 0,
			"histories have parted at %v, at least %d entries are refused, %d were reported as lost; it says: %+v",
			r.common, r.entries, r.said, *now.Split)
	})
	return now
}

// startOver makes a site give up its data and follow the primary: by a resync, with or without a kill of either side in
// the middle, or by recreating its copy.
func (m *misfortunes) startOver(s *site, r *refused) {
	m.t.Helper()
	if m.random.IntN(4) == 0 {
		s.recreateCopy(misfortuneDir)
		return
	}
	args := []string{"mirror", "resync", misfortuneDir}
	if r.kept = m.random.IntN(2) == 0; r.kept {
		args = append(args, "--keep-refused")
	}
	m.count["resync"]++
	s.must(args...)
	switch m.random.IntN(3) {
	case 0:
		m.killWithin(s.process, longestStart)
		s.start()
	case 1:
		source := m.sites[m.primary]
		m.stopWriting()
		m.killWithin(source.process, longestStart)
		source.start()
		m.write()
	}
}

// verifyKept verifies the images in which a site has saved the data that it had to give up, and removes them.
func (m *misfortunes) verifyKept(s *site, r *refused) {
	m.t.Helper()
	kept := map[int]string{}
	for _, shown := range query[[]shownImage](s, "image", "list", misfortuneDir) {
		for i, image := range r.images {
			for _, name := range shown.Names {
				if strings.HasPrefix(misfortuneDir+"/"+name, image+".conflict-") {
					kept[i] = misfortuneDir + "/" + name
				}
			}
		}
	}
	if len(kept) == 0 {
		m.t.Errorf("%s was told to keep what it gives up, and shows none of it", s.name)
	}
	if len(kept) == len(r.images) { // an image that had not changed is not kept
		m.count["kept image judged"]++
		v := r.work.Verify()
		for i, name := range kept {
			s.contents(name, func(offset uint64, p []byte) { v.Observe(i, offset, p) })
		}
		result := v.Result()
		if err := result.Prefix(); err != nil || r.whole && result.Missing > 0 {
			m.t.Errorf("%s has kept what it gave up, without %d writes: %v", s.name, result.Missing, err)
		}
	}
	for _, name := range kept {
		s.mustUnused("image", "remove", name)
	}
}
