# Sidekiq with two queues and a scheduled job: `ruby sidekiq_case.rb URL`, with the URLs of cases.py. The worker loads this file too.
require "sidekiq"
require "sidekiq/api"

URL = ENV["CASE_URL"] ||= ARGV[0]
SENTINELS = URL[%r{\Asentinel://(.*)}, 1]&.split(",")&.map { |address| %i[host port].zip(address.split(":")).to_h }
OPTIONS = SENTINELS ? {url: "redis://mymaster", sentinels: SENTINELS, role: :master} : {url: URL}

Sidekiq.configure_client { |config| config.redis = OPTIONS }
Sidekiq.configure_server { |config| config.redis = OPTIONS }

class Mark
  include Sidekiq::Worker

  def perform(value)
    Sidekiq.redis { |redis| redis.rpush("marks", value) }
  end
end

def check(actual, expected)
  raise "#{actual.inspect} is not #{expected.inspect}" unless actual == expected
end

if __FILE__ == $PROGRAM_NAME
  Mark.perform_async("default")
  Mark.set(queue: "urgent").perform_async("urgent")
  Mark.perform_in(3600, "scheduled")
  Sidekiq::ScheduledSet.new.each(&:add_to_queue)
  check Sidekiq::Stats.new.enqueued, 3
  worker = spawn("sidekiq", "-r", File.expand_path(__FILE__), "-c", "1", "-q", "urgent", "-q", "default")
  begin
    marks = Array.new(3) { Sidekiq.redis { |redis| redis.blpop("marks", timeout: 60)&.last } }
    check marks, %w[urgent default scheduled]
  ensure
    Process.kill("KILL", worker)
    Process.wait(worker)
  end
  if SENTINELS
    # redis-rb checks the ROLE of a replica.
    check Redis.new(**OPTIONS, role: :slave).llen("marks"), 0
  end
end
