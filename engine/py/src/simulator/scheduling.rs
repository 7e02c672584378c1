//! Advances the virtual clock while Python waits, and runs the threads and the network in a drawn order.

use std::io;

use super::world::{self, with_world, PowerCut, World};

/// The virtual time that a turn of a thread takes.
const TURN_NS: u64 = 2_000;
/// Python is slower than the engine. In one of `LAG_ODDS` waits, it resumes up to this much later.
const LAG_MAX_NS: u32 = 300_000;
const LAG_ODDS: u32 = 4;

/// What has a descriptor in the world's `Poll`.
#[derive(Clone, Copy)]
pub(super) enum Actor {
    Python,
    Thread(usize),
    Pipe(usize),
}

impl Actor {
    pub(super) fn to_token(self) -> u64 {
        match self {
            Self::Python => u64::MAX,
            Self::Thread(number) => 2 * number as u64,
            Self::Pipe(number) => 2 * number as u64 + 1,
        }
    }

    fn from_token(token: u64) -> Self {
        match token {
            u64::MAX => Self::Python,
            _ if token & 1 == 0 => Self::Thread(token as usize / 2),
            _ => Self::Pipe(token as usize / 2),
        }
    }
}

/// Runs the machines until Python has input, or until `deadline_ns`. Returns early, with the number of a machine, if
/// its planned power cut has come.
pub(super) fn run(deadline_ns: u64) -> io::Result<Option<usize>> {
    let lag_ns = with_world(|world| if world.rng.below(LAG_ODDS) == 0 { world.rng.below(LAG_MAX_NS) } else { 0 });
    let mut end_ns = deadline_ns + u64::from(lag_ns);
    loop {
        let due = with_world(|world| {
            if world.note_input()? {
                end_ns = end_ns.min(world.now_ns + u64::from(lag_ns));
            }
            io::Result::Ok(world.advance_to_next_actors(end_ns))
        })?;
        for actor in due {
            match actor {
                Actor::Python => {}
                Actor::Pipe(pipe) => with_world(|world| world.network.carry(&world.poll, pipe, world.now_ns))?,
                Actor::Thread(thread) => {
                    with_world(|world| world.now_ns += TURN_NS);
                    if let Err(PowerCut) = world::take_turn(thread) {
                        return Ok(Some(with_world(World::current_machine)));
                    }
                }
            }
        }
        if with_world(|world| world.now_ns >= end_ns) {
            return Ok(None);
        }
    }
}

impl World {
    /// Makes the threads and pipes with input due. Returns whether Python has input.
    fn note_input(&mut self) -> io::Result<bool> {
        let (mut ready, mut has_python_input) = (Vec::new(), false);
        self.poll.wait(Some(0), &mut ready)?;
        ready.sort_unstable_by_key(|each| each.token);
        for each in ready {
            match Actor::from_token(each.token) {
                Actor::Python => has_python_input = true,
                Actor::Thread(thread) => self.wake_thread(thread),
                Actor::Pipe(pipe) => self.network.on_input(pipe, &mut self.rng, self.now_ns),
            }
        }
        Ok(has_python_input)
    }

    /// Moves the clock to the time at which something is due, but not beyond `end_ns`. Returns what is due then.
    fn advance_to_next_actors(&mut self, end_ns: u64) -> Vec<Actor> {
        let waiting: Vec<_> = self.list_due_threads().chain(self.network.list_due()).collect();
        self.now_ns = self.now_ns.max(waiting.iter().map(|&(_, due_ns)| due_ns).fold(end_ns, u64::min));
        let mut due = Vec::new();
        for (actor, _) in waiting.into_iter().filter(|&(_, due_ns)| due_ns <= self.now_ns) {
            due.insert(self.rng.below(due.len() as u32 + 1) as usize, actor);
        }
        due
    }
}
