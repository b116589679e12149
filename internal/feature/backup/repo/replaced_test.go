package repo

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
)

func TestBackupOutlastsAChangeOfThePassword(t *testing.T) {
	for _, content := range []string{"a", " "} {
		for steps, more := 0, true; more; steps++ {
			synctest.Test(t, func(t *testing.T) {
				n, s := newNode(t), newSnapshot(content)
				writer := openNode(n.memory)
				b, contents := headFor("vms/db", s)
				backup := startActor(writer, func(_, name string) bool { return !strings.HasPrefix(name, chunksFolder) }, func() error {
					_, err := writer.Create(t.Context(), b, contents, &counter{})
					return err
				})
				more = backup.step(steps)
				n.must(ChangePassword(t.Context(), n.memory, testPassword, "new"))
				if len(n.under(backupsFolder)) > 0 { // as the writer's next backup may do
					_, err := n.DiscardEarlier(t.Context(), b)
					n.must(err)
				}
				backup.step(-1)
				if err := n.differs(b.ID, s); err != nil || backup.err != nil {
					t.Errorf("content %q, after %d steps: %v; the backup: %v", content, steps, err, backup.err)
				}
			})
		}
	}
}

func TestPruneSparesAnOlderCopyThatTakesItsPlace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, s := newNode(t), newSnapshot("a")
		pruner := openNode(n.memory)
		b := n.backUp(s)
		older := n.save()
		n.must(n.Remove(t.Context(), b.ID))
		newer := n.save()
		for steps, more := 1, true; more; steps++ {
			newer()
			requests := 0
			pruner.around = func(verb, name string, request func() error) error {
				err := request()
				// The copy arrives after a listing of heads. Nothing could stop a delete that follows its check.
				if verb == "list" && (name == backupsFolder || name == discardedFolder) {
					if requests++; requests == steps {
						older()
					}
				}
				return err
			}
			_, err := pruner.Prune(t.Context())
			if more = requests >= steps; more {
				err = errors.Join(err, n.differs(b.ID, s))
			}
			if err != nil {
				t.Fatalf("after %d listings: %v", steps, err)
			}
		}
	})
}
