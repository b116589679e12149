package jsfile

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
)

// configSum returns the content of the checksum file for the configuration of a stream.
func configSum(stream string, config []byte) string {
	return hex.EncodeToString(checksum(stream, config))
}

// EditConfig rewrites the configuration in a stream's folder, without a sync. C is the server's FileStreamInfo.
func EditConfig[C any](folder string, edit func(*C)) error {
	file := filepath.Join(folder, configFile)
	text, err := os.ReadFile(file)
	if err != nil {
		return fmt.Errorf("%w; to go on without this stream, move its folder out of the store", err)
	}
	var info C
	if err := json.Unmarshal(text, &info); err != nil {
		return fault.New(fault.Corrupt,
			"the configuration of stream %s is damaged; to go on without it, move its folder out of the store", filepath.Base(folder))
	}
	edit(&info)
	if text, err = json.Marshal(info); err != nil {
		return err
	}
	sum := configSum(filepath.Base(folder), text)
	return errors.Join(os.WriteFile(file, text, 0o600), os.WriteFile(filepath.Join(folder, configSumFile), []byte(sum), 0o600))
}

// RepairConfigs gives a single server's journals the checksums of their configurations. The server skips a stream whose
// checksum is wrong, so that its front log would find no journal. Releases up to 0.6.0 leave such a stream if they are
// killed while they change its limit, and a power cut can too. A kill in the repair leaves the checksum wrong, and the
// next start repeats it.
//
// Those releases create the skipped stream again at each start. It then has its messages, and a new time of creation that
// is not stored. createdAt returns the latest such time that is known from elsewhere, which the stream keeps. C is the
// server's FileStreamInfo.
func (s Store) RepairConfigs[C any](createdAt func(stream string) events.Instant) error {
	streams, err := StoredStreams(s.Dir)
	if err != nil {
		return refuseStore(err)
	}
	// The other streams need no repair before the start: the server rewrites the configuration when they are created again.
	for _, stream := range slices.DeleteFunc(streams, func(stream string) bool { return !events.TakesWrites(stream) }) {
		if err := s.repairConfig(stream, createdAt, new(C)); noSpace(err) { // a full disk must not keep the other streams down
			s.Log.Warn("the checksum of a stream's configuration is wrong, and there is no room to repair it", "stream", stream)
		} else if err != nil {
			return refuseStore(err)
		}
	}
	return nil
}

func (s Store) repairConfig(stream string, createdAt func(string) events.Instant, whole any) error {
	folder := StreamFolder(s.Dir, stream)
	file, sumFile := filepath.Join(folder, configFile), filepath.Join(folder, configSumFile)
	text, err := os.ReadFile(file)
	if err != nil {
		return vfs.IgnoreMissing(err)
	}
	sum, err := os.ReadFile(sumFile)
	if vfs.IgnoreMissing(err) != nil || string(sum) == configSum(stream, text) {
		return err
	}
	// The server finishes a change whose checksum it has written.
	staged, err := os.ReadFile(file + stagedSuffix)
	if vfs.IgnoreMissing(err) != nil || string(sum) == configSum(stream, staged) {
		return err
	}

	var config storedConfig
	var fields map[string]json.RawMessage
	strict := json.NewDecoder(bytes.NewReader(text))
	strict.DisallowUnknownFields() // as the server does, which would keep such a stream offline
	if errors.Join(strict.Decode(whole), json.Unmarshal(text, &config), json.Unmarshal(text, &fields)) != nil || !config.isHarmless(stream) {
		return nil //nolint:nilerr // the server skips the stream, and it is created again
	}
	if created := createdAt(stream); created > events.InstantOf(config.Created) {
		fields["Created"], _ = json.Marshal(created.Time()) // every instant has a text
		if text, err = json.Marshal(fields); err != nil {
			return err
		}
		if err := vfs.WriteWhole(vfs.OS(), file, text); err != nil {
			return err
		}
	}
	if err := vfs.WriteWhole(vfs.OS(), sumFile, []byte(configSum(stream, text))); err != nil {
		return err
	}
	s.Log.Warn("the checksum of a stream's configuration was wrong, and is repaired", "stream", stream)
	return nil
}

// storedConfig is a part of a stream's configuration file.
type storedConfig struct {
	Created    time.Time
	Name       string   `json:"name"`
	Subjects   []string `json:"subjects"`
	Retention  string   `json:"retention"`
	Discard    string   `json:"discard"`
	MaxAge     int64    `json:"max_age"`
	PerSubject int64    `json:"max_msgs_per_subject"`
}

// isHarmless reports whether the configuration is the stream's, and lets the server drop no message. A wrong checksum may
// also mean damage, which must not get a valid one and so empty a journal.
func (c storedConfig) isHarmless(stream string) bool {
	_, id, _ := strings.CutLast(stream, "_")
	hasItsSubject := len(c.Subjects) == 1 && strings.Contains(c.Subjects[0], id)
	return c.Name == stream && hasItsSubject && c.Retention == "limits" && c.Discard == "new" && c.MaxAge == 0 && c.PerSubject <= 0
}
