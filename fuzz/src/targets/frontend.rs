//! Requests into the whole server: frontend and node, on stores in memory. After each input the server restarts and replays its log.
//!
//! An input is calls one after another: two bytes choose the RPC and two flags, two say how long its request is, then comes that. The server
//! lives on from input to input, so that garbage meets what earlier garbage left; what is wrong is held against a fresh one.

use bytes::BufMut;
use mainstay_base::Prng;
use prost::Message;
use prost_reflect::MessageDescriptor;
use xxhash_rust::xxh3::xxh3_128;

use super::{Target, shape};
use crate::boundary::{self, Route};
use crate::generate::Generator;
use crate::server::Server;

/// The call finds a running workflow, and has the token of its task.
const PREPARED: u16 = 1 << 14;
/// The bytes are not the request, but the seed of one with a boundary value, which is too large for an input.
const BOUNDARY: u16 = 1 << 15;
/// Inputs after which a fresh server begins, since each restart replays all of them.
const INPUTS: u32 = 20;
const CALLS_MAX: usize = 8;

/// Every RPC of the server.
pub struct Requests {
    generator: Generator,
    methods: Vec<(String, MessageDescriptor, Vec<Route>)>,
    server: Option<Server>,
    inputs: u32,
    calls: u64,
}

impl Default for Requests {
    fn default() -> Self {
        let generator = Generator::new();
        let methods = generator
            .methods()
            .into_iter()
            .map(|(path, request)| (path, request.clone(), boundary::routes(&request)));
        Self {
            methods: methods.collect(),
            generator,
            server: None,
            inputs: 0,
            calls: 0,
        }
    }
}

impl Target for Requests {
    fn name(&self) -> &'static str {
        "frontend"
    }

    fn words(&self) -> &'static [&'static str] {
        &[
            "default",
            "w1",
            "q",
            "UTC",
            "* * * * *",
            "ExecutionStatus = 'Running'",
        ]
    }

    fn seeds(&self) -> Vec<Vec<u8>> {
        let mut prng = Prng::new(1);
        (0..self.methods.len())
            .map(|number| self.input(&mut prng, number))
            .collect()
    }

    fn generate(&mut self, prng: &mut Prng) -> Option<Vec<u8>> {
        let mut input = Vec::new();
        for _ in 0..1 + prng.below(4) {
            // Of two, the one with more fields: commands and failures are where the depth is.
            let two = [(); 2].map(|()| prng.below(self.methods.len() as u64) as usize);
            let number = two
                .into_iter()
                .max_by_key(|number| self.methods[*number].2.len())?;
            input.extend(self.input(prng, number));
        }
        Some(input)
    }

    fn run(&mut self, input: &[u8]) -> Result<String, String> {
        self.inputs += 1;
        if self.inputs > INPUTS {
            self.reset();
        }
        let server = self.server.take().map_or_else(Server::start, Ok)?;
        let (mut answers, mut rest) = (Vec::new(), input);
        while let Some((head, tail)) = rest
            .split_first_chunk::<4>()
            .filter(|_| answers.len() < CALLS_MAX)
        {
            let len = usize::from(u16::from_be_bytes([head[2], head[3]])).min(tail.len());
            let (bytes, next) = tail.split_at(len);
            answers.push(self.call(&server, u16::from_be_bytes([head[0], head[1]]), bytes)?);
            rest = next;
        }
        self.server = Some(server.restart()?);
        Ok(answers.join("; "))
    }

    fn reset(&mut self) {
        (self.server, self.inputs, self.calls) = (None, 0, 0);
    }
}

impl Requests {
    /// Returns the kind of the answer.
    fn call(&mut self, server: &Server, choice: u16, bytes: &[u8]) -> Result<String, String> {
        let number = usize::from(choice & !(PREPARED | BOUNDARY)) % self.methods.len();
        let (path, kind, routes) = &self.methods[number];
        let mut request = bytes.to_vec();
        if choice & BOUNDARY != 0 && !routes.is_empty() {
            let mut prng = Prng::new(xxh3_128(bytes));
            let is_deep = prng.below(2) == 0 && routes.iter().any(boundary::is_deep);
            let routes: Vec<&Route> = routes
                .iter()
                .filter(|route| !is_deep || boundary::is_deep(route))
                .collect();
            let route = routes[prng.below(routes.len() as u64) as usize];
            request = boundary::request(&mut prng, kind, route);
        }
        if choice & PREPARED != 0 {
            self.calls += 1;
            request.extend(server.prepare(kind, self.calls)?);
        }
        let (status, _) = server.call(path, &request, false)?;
        Ok(format!(
            "{number} {:?} {}",
            status.code(),
            shape(status.message())
        ))
    }

    fn input(&self, prng: &mut Prng, number: usize) -> Vec<u8> {
        let kind = &self.methods[number].1;
        let (flags, request) = match prng.below(4) {
            0 => (
                PREPARED | BOUNDARY,
                prng.below(u64::MAX).to_be_bytes().to_vec(),
            ),
            1 => (PREPARED, boundary::request(prng, kind, &[])),
            other => (
                if other == 2 { PREPARED } else { 0 },
                self.generator.message(prng, kind, 0).encode_to_vec(),
            ),
        };
        let request = &request[..request.len().min(usize::from(u16::MAX))];
        let mut input = Vec::new();
        input.put_u16(number as u16 | flags);
        input.put_u16(request.len() as u16);
        input.extend_from_slice(request);
        input
    }
}
