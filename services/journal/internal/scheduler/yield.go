package scheduler

import (
	"cmp"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// yielding returns why a schedule must give up its snapshots now, so that guests keep their space, or nil. Only [api.GuestWeek] does,
// because no user has asked for it. It begins when background work must stop at any site, which is before guests lack space.
func (s *Scheduler) yielding(one store.Schedule) error {
	if one.Name != api.GuestWeek || one.Tree != "" || one.Settings != api.GuestWeekSettings() {
		return nil
	}
	disk := "the disk"
	if s.cfg.Copy.Dir.Service.Space.SpareBackground() > 0 {
		site := s.cfg.Crowded()
		if site == "" {
			return nil
		}
		disk += " of site " + site
	}
	return fault.New(fault.NoSpace, "%s is short of space, so this schedule takes no snapshot, and gives up its oldest ones", disk)
}

// oldest returns the snapshots of the oldest run of a schedule that can be removed.
func (s *Scheduler) oldest(one store.Schedule) []ownSnapshot {
	all := s.selectOwn(one, events.ScheduleRan{}, func(series []ownSnapshot) []ownSnapshot {
		return slices.DeleteFunc(series, func(o ownSnapshot) bool { return s.checkRemoval(o) != nil })
	})
	if len(all) == 0 {
		return nil
	}
	first := slices.MinFunc(all, func(a, b ownSnapshot) int { return cmp.Compare(a.position, b.position) })
	return slices.DeleteFunc(all, func(o ownSnapshot) bool { return o.position != first.position })
}
