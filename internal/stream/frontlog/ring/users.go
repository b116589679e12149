package ring

import (
	"context"
	"fmt"
)

// Use registers u as the user of a stream's ring, until [Folder.Release]. It returns false if there is another user.
func (f *Folder) Use(stream string, u User) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if other, taken := f.users[stream]; taken && other != u {
		return false
	}
	f.users[stream] = u
	return true
}

// Release unregisters a user, all of whose frames are in the journal.
func (f *Folder) Release(stream string, u User) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.users[stream] == u {
		delete(f.users, stream)
	}
}

// Close closes the front log of a stream, if it has one; see [User].
func (f *Folder) Close(ctx context.Context, stream string) error {
	f.mu.Lock()
	u := f.users[stream]
	f.mu.Unlock()
	if u == nil {
		return nil
	}
	if err := u.Close(ctx); err != nil {
		return fmt.Errorf("close the front log of %s: %w", stream, err)
	}
	return nil
}

// Block prevents any use of a stream whose ring could not be recovered: a claim would take the place of its frames.
func (f *Folder) Block(stream string, why error) {
	f.Use(stream, &blocked{fmt.Errorf("%w; mend that and restart, or move %s away to give its writes up", why, f.path(stream))})
}

type blocked struct{ why error }

func (b *blocked) Close(context.Context) error { return b.why }
