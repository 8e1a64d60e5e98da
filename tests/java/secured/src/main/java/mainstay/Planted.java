package mainstay;

import io.temporal.activity.Activity;
import io.temporal.activity.ActivityInterface;
import io.temporal.activity.ActivityOptions;
import io.temporal.client.WorkflowClient;
import io.temporal.client.WorkflowOptions;
import io.temporal.serviceclient.WorkflowServiceStubs;
import io.temporal.serviceclient.WorkflowServiceStubsOptions;
import io.temporal.worker.Worker;
import io.temporal.worker.WorkerFactory;
import io.temporal.workflow.Async;
import io.temporal.workflow.Promise;
import io.temporal.workflow.Workflow;
import io.temporal.workflow.WorkflowInterface;
import io.temporal.workflow.WorkflowMethod;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Random;
import java.util.concurrent.atomic.AtomicInteger;

/**
 * Workflows with a bug that a server without faults does not show, and their tests. {@code Planted BUG} tests the workflow with that bug,
 * and {@code Planted fixed} all workflows without theirs.
 */
public final class Planted {
  private static final String QUEUE = "planted";

  @ActivityInterface
  public interface Steps {
    void byMail();

    void byPhone();

    void write(String text, boolean isFenced);

    String read();
  }

  public static final class Store implements Steps {
    private String text = "";
    private byte[] highestToken = new byte[16];

    public void byMail() {}

    public void byPhone() {}

    public synchronized void write(String text, boolean isFenced) {
      byte[] taskToken = Activity.getExecutionContext().getInfo().getTaskToken();
      byte[] token = Arrays.copyOfRange(taskToken, taskToken.length - 16, taskToken.length);
      if (!isFenced || Arrays.compareUnsigned(token, highestToken) >= 0) {
        this.text = text;
        highestToken = token;
      }
    }

    public synchronized String read() {
      return text;
    }
  }

  private static Steps steps() {
    return Workflow.newActivityStub(Steps.class, ActivityOptions.newBuilder().setStartToCloseTimeout(Duration.ofSeconds(10)).build());
  }

  @WorkflowInterface
  public interface Campaign {
    @WorkflowMethod
    String run(boolean isFixed);
  }

  public static final class RandomBranch implements Campaign {
    public String run(boolean isFixed) {
      Random random = isFixed ? Workflow.newRandom() : new Random();
      Steps steps = steps();
      List<Promise<Void>> sent = new ArrayList<>();
      for (int customer = 0; customer < 8; customer++) {
        sent.add(random.nextBoolean() ? Async.procedure(steps::byMail) : Async.procedure(steps::byPhone));
      }
      Promise.allOf(sent).get();
      return "done";
    }
  }

  @WorkflowInterface
  public interface Visit {
    @WorkflowMethod
    String run(boolean isFixed);
  }

  public static final class GlobalVariable implements Visit {
    private static final AtomicInteger VISITS = new AtomicInteger();

    public String run(boolean isFixed) {
      int visit = isFixed ? Workflow.sideEffect(Integer.class, VISITS::incrementAndGet) : VISITS.incrementAndGet();
      if (visit == 1) {
        steps().byMail();
      } else {
        steps().byPhone();
      }
      return "done";
    }
  }

  @WorkflowInterface
  public interface Document {
    @WorkflowMethod
    String run(boolean isFixed);
  }

  public static final class AttemptsOverwrite implements Document {
    public String run(boolean isFixed) {
      steps().read();
      steps().write("draft", isFixed);
      steps().write("done", isFixed);
      Workflow.sleep(Duration.ofMillis(400));
      return steps().read();
    }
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
    worker.registerWorkflowImplementationTypes(RandomBranch.class, GlobalVariable.class, AttemptsOverwrite.class);
    worker.registerActivitiesImplementations(new Store());
    factory.start();
    boolean isFixed = arguments[0].equals("fixed");
    for (String[] test : new String[][] {{"random_branch", "Campaign"}, {"global_variable", "Visit"}, {"attempts_overwrite", "Document"}}) {
      if (isFixed || arguments[0].equals(test[0])) {
        var run = client.newUntypedWorkflowStub(test[1], WorkflowOptions.newBuilder().setTaskQueue(QUEUE).build());
        run.start(isFixed);
        if (!run.getResult(String.class).equals("done")) {
          throw new AssertionError(test[0] + ": the result is wrong");
        }
      }
    }
    System.exit(0);
  }
}
