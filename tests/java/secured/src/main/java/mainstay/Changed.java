package mainstay;

import io.temporal.activity.ActivityOptions;
import io.temporal.activity.DynamicActivity;
import io.temporal.activity.LocalActivityOptions;
import io.temporal.client.WorkflowClient;
import io.temporal.client.WorkflowOptions;
import io.temporal.client.WorkflowStub;
import io.temporal.common.converter.EncodedValues;
import io.temporal.serviceclient.WorkflowServiceStubs;
import io.temporal.serviceclient.WorkflowServiceStubsOptions;
import io.temporal.worker.Worker;
import io.temporal.worker.WorkerFactory;
import io.temporal.workflow.Async;
import io.temporal.workflow.CancellationScope;
import io.temporal.workflow.ChildWorkflowOptions;
import io.temporal.workflow.ChildWorkflowStub;
import io.temporal.workflow.DynamicSignalHandler;
import io.temporal.workflow.DynamicUpdateHandler;
import io.temporal.workflow.DynamicWorkflow;
import io.temporal.workflow.Promise;
import io.temporal.workflow.Workflow;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.StringJoiner;

/**
 * The twin of {@code tests/testing/changed.py}: one workflow under many type names. With CHANGED=1 each name makes the change to the code that
 * it says. {@code Changed} is the worker, {@code Changed record} makes an open and a closed run of each type, and {@code Changed replayer}
 * prints for each type how many of them the SDK's own replayer refuses.
 */
public final class Changed {
  private static final String QUEUE = "changed";
  private static final Duration TIMEOUT = Duration.ofSeconds(10);
  private static final List<String> STATES = List.of("open", "closed");
  private static final String[] CHANGES = """
      activity_added activity_removed activity_renamed activities_swapped activities_in_parallel activity_made_local local_activity_made_remote
      local_activity_removed timer_added timer_removed timer_made_activity child_renamed child_removed child_id_changed child_signal_removed
      patch_removed patch_renamed memo_removed update_adds_activity update_drops_activity timer_not_cancelled completes_early
      activity_added_before_wait activity_added_before_end continues_as_new nothing""".split("\\s");

  private static boolean makes(String change) {
    return "1".equals(System.getenv("CHANGED")) && Workflow.getInfo().getWorkflowType().equals(change);
  }

  /** How often a step is done that one change repeats and another removes. */
  private static int times(String repeated, String removed) {
    return makes(repeated) ? 2 : makes(removed) ? 0 : 1;
  }

  private static void remote(String name) {
    step(name, false);
  }

  private static void step(String name, boolean isLocal) {
    var stub = isLocal
        ? Workflow.newUntypedLocalActivityStub(LocalActivityOptions.newBuilder().setStartToCloseTimeout(TIMEOUT).build())
        : Workflow.newUntypedActivityStub(ActivityOptions.newBuilder().setStartToCloseTimeout(TIMEOUT).build());
    stub.execute(name, Void.class);
  }

  public static final class Step implements DynamicActivity {
    public Object execute(EncodedValues arguments) {
      String witness = System.getenv("ACTIVITY_WITNESS");
      try {
        return witness == null ? null : Files.writeString(Path.of(witness), "ran").toString();
      } catch (IOException error) {
        throw new UncheckedIOException(error);
      }
    }
  }

  public static final class Order implements DynamicWorkflow {
    private String stage = "new";
    private boolean isSignalled;

    public Object execute(EncodedValues arguments) {
      Workflow.registerListener((DynamicSignalHandler) (name, input) -> isSignalled = true);
      if (Workflow.getInfo().getWorkflowType().equals("Shipment")) {
        String added = System.getenv("SHIPMENT");
        if (added != null && (added.equals("unpatched") || Workflow.getVersion("weigh", Workflow.DEFAULT_VERSION, 1) == 1)) {
          remote("weigh");
        }
        Workflow.await(() -> isSignalled);
        return null;
      }
      Workflow.registerListener((DynamicUpdateHandler) (name, input) -> rate());
      prepare();
      ship();
      stage = "shipped";
      if (!makes("completes_early")) {
        awaitClose();
      }
      return stage;
    }

    private void prepare() {
      if (makes("activity_added")) {
        remote("audit");
      }
      if (!makes("activity_removed")) {
        remote(makes("activity_renamed") ? "hold" : "reserve");
      }
      if (makes("activities_in_parallel")) {
        Promise.allOf(Async.procedure(() -> remote("charge")), Async.procedure(() -> remote("pack"))).get();
      } else {
        for (String name : makes("activities_swapped") ? List.of("pack", "charge") : List.of("charge", "pack")) {
          step(name, makes("activity_made_local"));
        }
      }
      if (!makes("local_activity_removed")) {
        step("label", !makes("local_activity_made_remote"));
      }
      for (int left = times("timer_added", "timer_removed"); left > 0; left--) {
        if (makes("timer_made_activity")) {
          remote("wait");
        } else {
          Workflow.sleep(10);
        }
      }
    }

    private void ship() {
      if (!makes("child_removed")) {
        String id = Workflow.getInfo().getWorkflowId() + (makes("child_id_changed") ? "/parcel" : "/shipment");
        var options = ChildWorkflowOptions.newBuilder().setWorkflowId(id).build();
        ChildWorkflowStub child = Workflow.newUntypedChildWorkflowStub(makes("child_renamed") ? "Parcel" : "Shipment", options);
        Promise<Void> result = child.executeAsync(Void.class);
        if (!makes("child_signal_removed")) {
          child.signal("go");
        }
        result.get();
      }
      if (!makes("patch_removed") && Workflow.getVersion(makes("patch_renamed") ? "other" : "notify", Workflow.DEFAULT_VERSION, 1) == 1) {
        remote("notify");
      }
      if (!makes("memo_removed")) {
        Workflow.upsertMemo(Map.of("stage", "shipped"));
      }
      remote("report");
    }

    private EncodedValues rate() {
      Workflow.await(() -> stage.equals("shipped"));
      for (int left = times("update_adds_activity", "update_drops_activity"); left > 0; left--) {
        remote("thank");
      }
      stage = "rated";
      return null;
    }

    private void awaitClose() {
      CancellationScope deadline = Workflow.newCancellationScope(() -> Workflow.newTimer(Duration.ofHours(1)));
      deadline.run();
      Workflow.await(() -> stage.equals("rated"));
      if (makes("activity_added_before_wait")) {
        remote("audit");
      }
      Workflow.await(() -> isSignalled);
      if (!makes("timer_not_cancelled")) {
        deadline.cancel();
      }
      remote("archive");
      if (makes("activity_added_before_end")) {
        remote("audit");
      }
      if (makes("continues_as_new")) {
        Workflow.continueAsNew();
      }
    }
  }

  private static void record(WorkflowClient client) {
    List<WorkflowStub> runs = new ArrayList<>();
    for (String change : CHANGES) {
      for (String state : STATES) {
        var run = client.newUntypedWorkflowStub(change, WorkflowOptions.newBuilder().setTaskQueue(QUEUE).setWorkflowId(change + "-" + state).build());
        run.start();
        runs.add(run);
      }
    }
    for (WorkflowStub run : runs) {
      run.update("rate", Void.class);
      if (run.getExecution().getWorkflowId().endsWith("closed")) {
        run.signal("close");
        run.getResult(String.class);
      }
    }
  }

  private static String countRefused(WorkflowClient client, Worker worker) {
    var counts = new StringJoiner(", ", "{", "}");
    for (String change : CHANGES) {
      int refused = 0;
      for (String state : STATES) {
        var history = client.fetchHistory(change + "-" + state);
        try {
          worker.replayWorkflowExecution(history);
        } catch (Exception error) {
          refused++;
        }
      }
      counts.add("\"" + change + "\": " + refused);
    }
    return counts.toString();
  }

  public static void main(String[] arguments) {
    // The SDK's threads would keep the process alive.
    Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
      error.printStackTrace();
      System.exit(1);
    });
    var service = WorkflowServiceStubsOptions.newBuilder().setTarget(System.getenv("TEMPORAL_ADDRESS")).build();
    WorkflowClient client = WorkflowClient.newInstance(WorkflowServiceStubs.newServiceStubs(service));
    WorkerFactory factory = WorkerFactory.newInstance(client);
    Worker worker = factory.newWorker(QUEUE);
    worker.registerWorkflowImplementationTypes(Order.class);
    worker.registerActivitiesImplementations(new Step());
    if (arguments.length == 0) {
      factory.start();
      return;
    }
    if (arguments[0].equals("record")) {
      factory.start();
      record(client);
    } else {
      System.out.println(countRefused(client, worker));
    }
    System.exit(0);
  }
}
