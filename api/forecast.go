package api

import (
	"cmp"
	"math"
	"slices"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
)

// A forecast compares only samples that are a week apart, so the weekly rise and fall of snapshots cancels out.

const (
	daysPerWeek = 7
	// longestImport is the number of days for which one burst of writes may last without counting as growth.
	longestImport = 3
	// trendWeeks is the least number of weeks whose median counts as a trend.
	trendWeeks = 5
	// maxForecastDays is the longest time that a forecast covers.
	maxForecastDays = 90
)

// forecast sets FullInDays in the pools that grow. The pools of one class fill the same drives.
func forecast(s *fsm.State, pools []client.Pool, now uint64) {
	today := now / second / secondsPerDay
	own, shared := make(map[string]float64), make(map[string]float64) // bytes per day, by pool and by class
	for _, p := range pools {
		own[p.Name] = dailyGrowth(s.UseHistory(p.Name), today)
		shared[p.Class] += own[p.Name] * float64(p.Replicas)
	}
	for i, p := range pools {
		if own[p.Name] == 0 || p.Health == client.PoolUnavailable || p.Health == client.PoolFull {
			continue
		}
		if days := float64(p.Free) * float64(p.Replicas) / shared[p.Class]; days <= maxForecastDays {
			pools[i].FullInDays = max(1, int(math.Round(days)))
		}
	}
}

// dailyGrowth returns the bytes by which a pool grows each day, or 0 if it has no steady growth.
func dailyGrowth(samples []fsm.UseSample, today uint64) float64 {
	// week returns the growth in the week that ended some days ago. A day without a sample has the one before it.
	week := func(daysAgo uint64) (bytes float64, known bool) {
		at := func(day uint64) int {
			i, _ := slices.BinarySearchFunc(samples, day+1, func(u fsm.UseSample, day uint64) int { return cmp.Compare(u.Day, day) })
			return i - 1
		}
		end := today - min(today, daysAgo)
		first, last := at(end-min(end, daysPerWeek)), at(end)
		if first < 0 {
			return 0, false
		}
		return float64(samples[last].Bytes) - float64(samples[first].Bytes), true
	}

	// One import lies in only one of two consecutive weeks, for at least one of these shifts.
	recent := math.Inf(1)
	for shift := range uint64(longestImport) {
		later, _ := week(shift)
		earlier, _ := week(shift + daysPerWeek)
		recent = min(recent, later, earlier)
	}

	// The median of all weeks finds growth that pauses in some of them.
	var weeks []float64
	for daysAgo := uint64(0); daysAgo < maxForecastDays; daysAgo += daysPerWeek {
		if bytes, known := week(daysAgo); known {
			weeks = append(weeks, bytes)
		}
	}
	var trend float64
	if len(weeks) >= trendWeeks && weeks[0]+weeks[1] > 0 {
		slices.Sort(weeks)
		trend = weeks[(len(weeks)-1)/2]
	}
	return max(0, recent, trend) / daysPerWeek
}
