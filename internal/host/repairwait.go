package host

import (
	"context"
	"time"

	"tidemark/internal/store"
)

// RepairWait bounds the wait for a repair by work that can also carry bad blocks along. It is well below the time that
// a follower waits for an object.
const RepairWait = 5 * time.Second

// TryRepair records as damage those suspect blocks that are bad and that something shows, and waits at most limit for
// their repair. cured is false if none of them has changed, so that there is no point in reading them again.
func (c Catalog) TryRepair(ctx context.Context, limit time.Duration, suspects ...store.Damage) (cured bool, err error) {
	var damage []store.Damage
	var suspected, left uint64
	for _, s := range suspects {
		found, err := c.Store.Integrity().Recheck(s.Layer, s.Index, s.Blocks)
		if err != nil {
			return false, err
		}
		for _, d := range found {
			left += uint64(d.Blocks.Count())
		}
		damage, suspected = append(damage, found...), suspected+uint64(s.Blocks.Count())
	}
	if left > 0 && limit > 0 && c.Repairs != nil {
		ctx, cancel := context.WithTimeout(ctx, limit)
		defer cancel()
		result, err := c.Repairs.Repair(ctx, damage...)
		return result.Left < suspected, err
	}
	return left < suspected, nil
}
