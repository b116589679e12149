//go:build medium || long

package devices_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/volume"
)

// All volumes of the model have one name, at both sites.
const (
	modelVolumeDir = "v/volumes/db"
	modelVolume    = modelVolumeDir + "/disk"
)

type volumeSnapshot struct{ image, name, text string }

// volumeState is what the directory should have.
type volumeState struct {
	texts     map[string]string // by image
	snapshots []volumeSnapshot  // oldest first
}

func (s volumeState) clone() volumeState {
	return volumeState{maps.Clone(s.texts), slices.Clone(s.snapshots)}
}

// meant returns, by name, the text of the snapshot that an id means.
func (s volumeState) meant() map[string]string {
	live, all := map[string]string{}, map[string]string{}
	for _, one := range s.snapshots {
		if one.image == "disk" {
			live[one.name] = one.text
		} else if strings.Contains(one.image, "~deleted-") {
			all[one.name] = one.text
		}
	}
	maps.Copy(all, live)
	return all
}

func (s volumeState) move(from, to string) {
	s.texts[to] = s.texts[from]
	delete(s.texts, from)
	for i := range s.snapshots {
		if s.snapshots[i].image == from {
			s.snapshots[i].image = to
		}
	}
}

// free drops the deleted volumes that have no snapshot.
func (s volumeState) free() {
	maps.DeleteFunc(s.texts, func(image, _ string) bool {
		return strings.Contains(image, "~deleted-") && !slices.ContainsFunc(s.snapshots, func(one volumeSnapshot) bool { return one.image == image })
	})
}

// volumeModel is one site, and what it should have.
type volumeModel struct {
	volumes
	volumeState
	random   *rand.Rand
	serial   int
	backups  map[string]map[string]string // the texts, by the backup's id
	restorer volumes                      // a site that has nothing but the repository
	restores int
}

func (m *volumeModel) unique() string {
	m.serial++
	return fmt.Sprintf("%s-%04d", m.site.Name, m.serial)
}

// use creates the volume if it is missing, from a snapshot if there is one, and writes to it.
func (m *volumeModel) use() {
	if text, ok := m.meant()["monday"]; ok && m.texts["disk"] == "" {
		m.has(m.create("db", "from="+modelVolume+"@monday"), 0, text)
	}
	m.texts["disk"] = m.unique()
	m.write(m.create("db", "size=1M"), 0, m.texts["disk"])
}

func (m *volumeModel) takeSnapshot() {
	for _, name := range []string{"monday", "friday"} {
		if !slices.ContainsFunc(m.snapshots, func(s volumeSnapshot) bool { return s.image == "disk" && s.name == name }) {
			m.site.Must("snap", "create", modelVolume+"@"+name)
			m.snapshots = append(m.snapshots, volumeSnapshot{"disk", name, m.texts["disk"]})
			return
		}
	}
}

func (m *volumeModel) removeSnapshot() {
	if len(m.snapshots) > 0 {
		i := m.random.IntN(len(m.snapshots))
		m.site.Must("snap", "remove", modelVolumeDir+"/"+m.snapshots[i].image+"@"+m.snapshots[i].name)
		m.snapshots = slices.Delete(m.snapshots, i, i+1)
		m.free()
	}
}

func (m *volumeModel) deleteVolume() {
	m.move("disk", fmt.Sprint("disk~deleted-", harness.Query[api.Image](m.site, "image", "info", modelVolume).ID))
	m.delete(modelVolume)
	m.free()
}

func (m *volumeModel) useTheNamesAgain() {
	m.takeSnapshot()
	m.deleteVolume()
	m.use()
	m.takeSnapshot()
}

func (m *volumeModel) rename() {
	to := m.unique()
	m.site.Must("image", "rename", modelVolume, to)
	m.move("disk", to)
}

func (m *volumeModel) backUp() {
	m.backups[m.site.BackUpToVault(modelVolumeDir).ID] = maps.Clone(m.texts)
}

func (m *volumeModel) whileStopped(f func()) {
	m.site.Terminate()
	f()
	m.site.Start()
	m.volumes = volumesAt(m.t, m.site)
	_, err := m.Get(m.t.Context(), modelVolume) // waits for the directory
	m.is("", err)
}

// restoreTheArchive goes back to before a volume, a snapshot and a backup, whose numbers the site then uses again.
func (m *volumeModel) restoreTheArchive() {
	var restore func()
	archived := m.clone()
	m.whileStopped(func() { restore = m.site.BackUp(m.t) })
	m.useTheNamesAgain()
	m.backUp()
	m.whileStopped(restore)
	m.volumeState = archived
	m.check()
	m.useTheNamesAgain()
	m.backUp()
}

func (v volumes) hasTexts(dir string, texts map[string]string) {
	v.t.Helper()
	v.hasImages(dir, strings.Join(slices.Sorted(maps.Keys(texts)), " "))
	for image, text := range texts {
		v.has(volume.ID(dir+"/"+image), 0, text)
	}
}

// check compares the site with the model, and restores each snapshot that a driver offers and each backup in the status.
func (m *volumeModel) check() {
	_, err := m.Get(m.t.Context(), modelVolume)
	if m.texts["disk"] == "" {
		m.is(fault.NotFound, err)
	} else {
		m.is("", err)
	}
	if len(m.texts) == 0 {
		m.awaitDirectories()
		return
	}
	m.hasTexts(modelVolumeDir, m.texts)
	for _, name := range []string{"monday", "friday"} {
		made, err := m.Create(m.t.Context(), "probe", m.options("from="+modelVolume+"@"+name))
		if text, ok := m.meant()[name]; ok {
			m.is("", err)
			m.has(made.ID, 0, text)
			m.delete(made.ID)
		} else {
			m.is(fault.NotFound, err)
		}
	}
	for _, b := range m.status(modelVolumeDir).Backups {
		dir := "restored/" + m.unique()
		m.restorer.site.Must(harness.InVault("restore", b.ID, dir, "--wait")...)
		m.restorer.hasTexts(dir, m.backups[b.ID])
		m.restores++
	}
	m.awaitClosed(modelVolume)
}

// TestVolumesEqualTheModel uses the same names again and again, in a random order, at two sites that share a pool and a
// repository.
func TestVolumesEqualTheModel(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	vault, random := harness.NewVault(t), seeded.Rand(t)
	east, west, north := harness.StartSite(t, "east", vault.Flag()), harness.StartSite(t, "west", vault.Flag()), harness.StartSite(t, "north", vault.Flag())
	north.Must(harness.InVault("init")...)
	var models []*volumeModel
	for _, s := range []*harness.Site{east, west} {
		s.EnsurePool("v")
		models = append(models, &volumeModel{
			volumes: volumesAt(t, s), texts: map[string]string{}, random: random,
			backups: map[string]map[string]string{}, restorer: volumesAt(t, north),
		})
	}
	harness.Peers(t, "v", east, west)
	steps := []func(*volumeModel){
		(*volumeModel).takeSnapshot, (*volumeModel).removeSnapshot, (*volumeModel).removeSnapshot, (*volumeModel).deleteVolume,
		(*volumeModel).useTheNamesAgain, (*volumeModel).rename, (*volumeModel).backUp, (*volumeModel).restoreTheArchive,
	}
	for range 2 {
		for _, i := range random.Perm(len(models) * len(steps)) {
			m := models[i/len(steps)]
			t.Log("step", i%len(steps), "at", m.site.Name)
			m.use()
			steps[i%len(steps)](m)
			for _, each := range models {
				each.check()
			}
		}
	}
	if models[0].restores == 0 || models[1].restores == 0 {
		t.Error("a site has never shown a backup")
	}
}
