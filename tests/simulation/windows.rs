//! Crash windows: processes die at one moment of one step of a protocol, whenever they come there.
use super::*;

/// Nothing else goes wrong; operators split, move and merge meanwhile.
pub fn dying_in(window: Window, seed: u64, secs: u64) -> Options {
    let mut plan = Plan {
        window: Some(window),
        log_tail: 40,
        ..Plan::none()
    };
    let mut secs = secs;
    if window.step == Step::Thawed {
        // Few merges are given up unless their conductor dies.
        (plan.forsaken, plan.unseal_after, secs) = (700, Span::millis(200), 2 * secs);
    }
    Options {
        nodes: 4,
        engine: Some(Engine::Model),
        plan: Some(plan),
        ..options(seed, variable("ISX_SIM_SECS", secs))
    }
}

/// Each window is met in some run, and the cluster survives it.
#[test]
fn every_crash_window_is_met_and_survived() {
    // `ISX_WINDOW="Split Sent"` tries one of them.
    let named = std::env::var("ISX_WINDOW").ok();
    let is_wanted = |window: &Window| named.as_ref().is_none_or(|name| *name == window.to_string());
    let windows: Vec<Window> = Window::all().filter(is_wanted).collect();
    assert!(!windows.is_empty(), "there is no window {named:?}");
    let (next, met) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..jobs() {
            scope.spawn(|| {
                while let Some(&window) = windows.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let (first, count) = seeds(1);
                    let mut times = 0;
                    for seed in first.. {
                        let outcome = outcome(&dying_in(window, seed, 8));
                        let report = outcome.unwrap_or_else(|(_, text)| panic!("{window}: {text}"));
                        times += report.windows;
                        // What no run shows is no window, or nothing leads there any more.
                        assert!(times > 0 || seed < first + 20, "no process died in {window}");
                        if times > 0 && seed + 1 >= first + count {
                            break;
                        }
                    }
                    met.lock().unwrap().push((window, times));
                }
            });
        }
    });
    for (window, times) in met.into_inner().unwrap() {
        println!("{window}: {times}");
    }
}

/// A planted bug: after a split the left half does not see to it that the split is on disk as committed, before the right half begins to
/// write. Only a crash between the two shows it, once the split has been written.
#[test]
fn finds_a_split_that_is_forgotten_before_its_half() {
    let properties = [Property::Log, Property::Lead, Property::CatchUp];
    search(PlantedBug::SplitIsNotPinned, 100, &properties, |seed| {
        let phase = [Phase::Synced, Phase::Told][seed as usize % 2];
        let step = Step::Split;
        dying_in(Window { step, phase }, seed, 15)
    });
}
