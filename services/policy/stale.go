package policy

import "tidemark/events"

// observe is told of each fact that the state has taken. It is called under the lock.
func (s *Service) observe(seq uint64, fact events.Fact) {
	if f, ok := fact.(*events.PromotionProposed); ok {
		s.endProposal(seq, f)
	}
	s.touch(fact)
}

// touch notes which decisions a fact may have changed.
func (s *Service) touch(fact events.Fact) {
	id, about := directoryOf(fact)
	switch fact.(type) {
	case *events.InstanceAdded, *events.InstanceRemoved, *events.DirectoryMapped, *events.DirectoryForgotten,
		*events.AcquireAcknowledged, *events.DirectoryMeasured, *events.PlacementConfigured:
		s.uneven = true
	}
	switch fact.(type) {
	case *events.InstanceAdded, *events.InstanceRemoved:
		for d := range s.state.Directories {
			s.stale[d] = true
		}
		for d := range s.state.Forgotten {
			s.stale[d] = true
		}
	default:
		if about {
			s.stale[id] = true
		}
	}
	s.wake()
}

func (s *Service) wake() {
	select {
	case s.work <- struct{}{}:
	default: // it is awake
	}
}

func directoryOf(fact events.Fact) (id events.DirectoryID, about bool) {
	switch f := fact.(type) {
	case *events.DirectoryCreated:
		return f.Directory, true
	case *events.DirectoryTracked:
		return f.Directory, true
	case *events.DirectoryRemoved:
		return f.Directory, true
	case *events.DirectoryMapped:
		return f.Directory, true
	case *events.DirectoryFenced:
		return f.Directory, true
	case *events.PromotionRequested:
		return f.Directory, true
	case *events.DemotionRequested:
		return f.Directory, true
	case *events.RoleChangeRefused:
		return f.Directory, true
	case *events.RemovalRefused:
		return f.Directory, true
	case *events.ResyncRequested:
		return f.Directory, true
	case *events.AcquireRequested:
		return f.Directory, true
	case *events.ReleaseRequested:
		return f.Directory, true
	case *events.AcquireAcknowledged:
		return f.Directory, true
	case *events.ReleaseAcknowledged:
		return f.Directory, true
	case *events.DirectoryMeasured:
		return f.Directory, true
	}
	return "", false
}
