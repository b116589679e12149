package command

import (
	"context"
	"reflect"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

// journalSet changes the journal settings of a directory. A replica retains them for when it becomes primary.
func (c *Commands) journalSet(ctx context.Context, r api.JournalSetRequest) (api.JournalSettings, error) {
	name, err := state.CheckName(r.DirectoryName)
	if err != nil {
		return api.JournalSettings{}, err
	}
	if err := r.Check(); err != nil {
		return api.JournalSettings{}, err
	}
	var reply api.JournalSettings
	_, err = c.stateLog.Change(ctx, "configure the journal of "+name.String(), events.StreamDirectories, func(st *state.State) (events.Fact, error) {
		d, err := st.FindActive(name)
		if err != nil {
			return nil, err
		}
		f := events.JournalConfigured(d.Journal)
		f.Directory, f.Pool = d.ID, name.Pool
		if f.JournalSettings, err = st.Pools[name.Pool].JournalWith(f.JournalSettings, r); err != nil {
			return nil, err
		}
		if f.Synchronous, err = st.Pools[name.Pool].SynchronousWith(d, r); err != nil {
			return nil, err
		}
		changes := !reflect.DeepEqual(f.JournalSettings, d.Journal.JournalSettings)
		if changes {
			f.At = statelog.Now()
		}
		reply = api.JournalSettingsOf(f)
		reply.Role = d.Intent.Role
		if !changes {
			return nil, nil
		}
		return &f, nil
	})
	return reply, err
}
