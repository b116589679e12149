package world

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"

	"tidemark/e2e/sim/kernel"
)

// LoseObject deletes an object from a folder of the repository. It counts from 1, in the order of their names. The
// number "any" stands for a random one, if there is one.
func (w *World) LoseObject(folder, number string) error {
	all, err := filepath.Glob(filepath.Join(kernel.Root, Repository, filepath.Clean("/"+folder), "*"))
	if err != nil {
		return err
	}
	n, _ := strconv.Atoi(number) // zero for what is no number
	if number == "any" {
		if len(all) == 0 {
			return nil
		}
		n = 1 + rand.N(len(all))
	}
	if n < 1 || n > len(all) {
		return fmt.Errorf("%s has %d objects, so none has the number %s", folder, len(all), number)
	}
	w.faults.objectsLost = true
	w.Logf(Repository, "loses %s/%s", folder, filepath.Base(all[n-1]))
	return os.Remove(all[n-1])
}

// ObjectsLost reports whether the repository has ever lost an object.
func (w *World) ObjectsLost() bool { return w.faults.objectsLost }
